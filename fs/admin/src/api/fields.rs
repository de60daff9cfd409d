//! The inputs of the routes. A request can reach no flag that is not listed here.

use super::route::{Field, Kind};

const fn text(name: &'static str, about: &'static str) -> Field {
    Field { name, kind: Kind::Text, is_required: false, is_operand: false, about }
}

const fn switch(name: &'static str, about: &'static str) -> Field {
    Field { kind: Kind::Switch, ..text(name, about) }
}

const fn list(name: &'static str, about: &'static str) -> Field {
    Field { kind: Kind::List, ..text(name, about) }
}

const fn file(name: &'static str, about: &'static str) -> Field {
    Field { kind: Kind::File, ..text(name, about) }
}

const fn required(field: Field) -> Field {
    Field { is_required: true, ..field }
}

const fn operand(name: &'static str, about: &'static str) -> Field {
    Field { is_required: true, is_operand: true, ..text(name, about) }
}

const COMPRESSION: Field = text("compression", "none, lz4 or zstd");
const CAPACITY: Field = text("capacity", "The limit on hot data, as in 10TiB, or none");
const ORG: Field = text("org", "Its organization; by default that of the token");
const PATH: Field = operand("path", "A file or directory, from the filesystem's root");
const URL: Field = operand("url", "A place below an attached tier, as in s3://bucket/prefix/");

pub const EVENTS: &[Field] = &[
    text("category", "Only events of this category"),
    text("severity", "Only events of at least this severity"),
    text("after", "Return the first events after this sequence number, instead of the newest"),
    text("since_ms", "Only events from this time on, in milliseconds since 1970"),
    text("limit", "Maximum number of events; 1 to 1000, default 100"),
];
pub const HISTORY: &[Field] = &[text("since_ms", "Only points after this time, in milliseconds since 1970")];
pub const SETTINGS: &[Field] = &[
    text("rebuild_delay", "How long a drive may be down before it is rebuilt, as in 10m"),
    text("rebuild_rate", "Rebuild rate per host and second, as in 200MiB"),
    text("scrub_every", "Time between scrubs, as in 14d, or never"),
    text("scrub_rate", "Scrub rate per host and second"),
    text("pack_rate", "Rate of defragmentation and stripe rewrites per host and second"),
    text("balance_above", "Difference in fullness at which chunks move, as in 10%, or never"),
    text("spare", "Share of each drive reserved for rebuilds, as in 17%, or none"),
    text("ec", "A wider erasure code, as in 8+2; it cannot be narrowed again"),
    list("pause", "Background work to pause: balance, rewrite or scrub"),
    list("resume", "Background work to resume"),
];
pub const USAGE: &[Field] =
    &[text("path", "Count only below this directory"), text("user", "Count only this user's files")];
pub const PURGE: &[Field] = &[
    required(list("path", "The directories below which files are purged")),
    required(text("after", "How long a file must have been unused, as in 60d")),
    text("notice", "How long before that its owner is notified"),
    text("grace", "How long it can be restored"),
    list("exempt", "Files and directories to leave out"),
    list("exempt_user", "Users whose files are left out"),
    list("exempt_group", "Groups whose files are left out"),
    switch("no_mail", "Do not wait for the stager to mail the owners"),
    switch("dry_run", "Change nothing, and list the files"),
];
pub const RACK: &[Field] = &[required(text("rack", "The rack's name, or none"))];
pub const NEW_HOSTS: &[Field] = &[Field { kind: Kind::List, ..operand("addresses", "Each host's HOST:PORT") }];
pub const NEW_DRIVE: &[Field] = &[
    Field { is_required: false, ..operand("path", "An empty block device on the host, or PATH:SIZE for a new file") },
    text("class", "hot, or warm for a slower drive that takes only idle data"),
];
pub const FORCE: &[Field] = &[switch("force", "Proceed although it still holds data, as with --force")];
pub const NEW_FS: &[Field] = &[operand("name", "The filesystem's name"), COMPRESSION];
pub const OWNED_FS: &[Field] =
    &[CAPACITY, ORG, text("group", "Its filesystem group"), switch("encrypt", "Encrypt its data at rest")];
pub const NEW_ORGANIZATION: &[Field] = &[operand("name", "The organization's name")];
pub const ORGANIZATION: &[Field] = &[required(text("capacity", "The limit on the sum of its filesystems' capacities"))];
pub const NEW_GROUP: &[Field] = &[operand("name", "The group's name"), ORG];
pub const GROUP: &[Field] = &[
    COMPRESSION,
    Field { kind: Kind::Choice, ..text("encrypt", "Whether its new filesystems must be encrypted") },
    text("move_after", "The eviction age that a filesystem gets with its first tier, as in 7d, or never"),
];
pub const NEW_CREDENTIAL: &[Field] = &[
    operand("name", "The credential's name"),
    required(text("role", "node, stager, gateway or org-admin")),
    ORG,
    list("fs", "Filesystems to which it gets full access"),
];
pub const NEW_BUCKET: &[Field] = &[
    operand("name", "The bucket's name"),
    operand("place", "The filesystem and the directory, as in scratch/projects/a"),
    text("snapshot", "Show the directory as it is in this snapshot"),
    switch("ro", "Refuse changes"),
    text("file_mode", "The mode of new files, as in 660"),
    text("directory_mode", "The mode of new directories, as in 770"),
];
pub const NEW_S3_KEY: &[Field] = &[
    required(text("user", "The user that it acts as, by name or uid")),
    list("bucket", "The only buckets that it may use, each with an optional prefix, as in data/run7/"),
    switch("ro", "Refuse changes"),
    text("expires", "How long it works, as in 90d"),
    ORG,
];
pub const REVOKED: &[Field] = &[switch("all", "Include revoked ones")];
pub const RULE: &[Field] = &[
    text("credential", "The credential that the rule is for; give this, address or both"),
    text("address", "The addresses that it is for, as in 10.1.0.0/16"),
    switch("ro", "Refuse changes"),
    text("path", "Allow only mounts of this directory, or of one below it"),
    list("users", "Allow only these users, and the members of groups"),
    list("groups", "Allow only the members of these groups, and users"),
    switch("root_squash", "Treat user 0 and group 0 as 65534"),
    text("before", "The number of the rule in front of which it goes"),
];
pub const REWRAP: &[Field] =
    &[Field { is_operand: true, ..list("filesystems", "Their names; all encrypted ones by default") }];
pub const CHANGED_FS: &[Field] = &[COMPRESSION, CAPACITY, text("dedup", "off, user or filesystem")];
pub const DELETED_FS: &[Field] = &[
    switch("yes", "Confirm that all its files are lost; the request fails without this"),
    switch("keep_objects", "Leave its evicted objects in the cold tiers"),
    switch("legacy", "Include objects of release 0.1.0; only if no other cluster has evicted to the same URL"),
];
pub const FSCK: &[Field] = &[switch("repair", "Repair the problems found")];
pub const IMPORT: &[Field] = &[URL, PATH, switch("sealed", "Make the files' data immutable")];
pub const EXPORT: &[Field] = &[PATH, URL, text("conflict", "fail or overwrite")];
pub const PATTERNS: &[Field] = &[
    list("include", "Only files that match one of these patterns"),
    list("exclude", "Skip files that match one of these patterns"),
];
pub const TARGET: &[Field] = &[PATH, text("range", "Bytes of a file as A-B, excluding B")];
pub const TIER: &[Field] = &[text("tier", "The tier for data that has no cold copy yet")];
pub const COLLECT: &[Field] = &[
    switch("dry_run", "Only count what would be deleted"),
    switch("compact", "First copy the live data of the objects that are less than half in use"),
    switch("legacy", "Include objects of release 0.1.0; only if no other cluster has evicted to the same URL"),
];
pub const NEW_TIER: &[Field] = &[
    operand("name", "The tier's name"),
    operand("url", "Its root: an s3://, az://, gs:// or file:// URL"),
    text("id", "The id of a detached tier to take"),
];
/// `--provider` is left out on purpose: it makes storage hosts run a program, or send their own credentials to a URL.
pub const STORE: &[Field] = &[
    list("endpoint", "The store's URLs"),
    text("region", "For s3: the region"),
    text("account", "For az: the storage account"),
    file("credentials", "The contents of a credentials file with a fixed key"),
    text("profile", "The profile to take from the credentials"),
    switch("anonymous", "Send requests without credentials"),
    file("ca_file", "The certificates of a private CA, in PEM format"),
    text("addressing", "For s3: path or virtual-host"),
    text("sse", "For s3: none, s3 or kms"),
    text("sse_kms_key", "For s3: the KMS key"),
    file("sse_customer_key", "For s3: the SSE-C key, 32 bytes in base64"),
    text("checksum", "For s3: none or sha256"),
    switch("no_check", "Do not try the store first"),
];
pub const POLICY: &[Field] = &[
    text("move_after", "Evict files that have been unused for this long, as in 7d"),
    text("warm_after", "Move files that have been unused for this long to the warm drives, as in 2d"),
    text("min_size", "Keep smaller files hot"),
    text("high", "Evict when the drives are fuller than this, as in 90%, or never"),
    text("low", "Stop when the drives are this full"),
    list("path", "Evict only below these directories"),
];
pub const ALL: &[Field] = &[switch("all", "Include owners that have no quota")];
pub const OWNER: &[Field] = &[
    text("user", "A user, by name or uid; give exactly one of user, group, path and job"),
    text("group", "A group, by name or gid"),
    text("path", "A directory tree"),
    text("job", "A Slurm job id"),
];
pub const QUOTA: &[Field] = &[
    text("hard_limit", "Hard limit on bytes, as in 50TiB"),
    text("soft_limit", "Soft limit on bytes"),
    text("hard_files", "Hard limit on inodes"),
    text("soft_files", "Soft limit on inodes"),
    text("grace", "How long a soft limit may be exceeded, as in 7d"),
];
pub const NEW_SNAPSHOT: &[Field] = &[operand("name", "The snapshot's name")];
pub const HELD: &[Field] = &[switch("force", "Delete it even if jobs have it as an input")];
pub const RESTORE: &[Field] = &[switch("yes", "Confirm that later changes are lost; the request fails without this")];
pub const UPLOAD: &[Field] = &[text("tier", "The tier to write to")];
pub const SCHEDULE: &[Field] =
    &[required(text("every", "The interval, as in 1h")), required(text("keep", "How many snapshots to keep"))];
pub const CLONE: &[Field] =
    &[operand("source", "The snapshot, as FS@NAME"), operand("name", "The new filesystem's name")];
pub const DOWNLOAD: &[Field] =
    &[operand("name", "The new filesystem's name"), operand("locator", "The URL that the upload printed")];
pub const DATASET: &[Field] = &[operand("dataset", "A source, or the start of a dataset's id")];
pub const SOME_DATASET: &[Field] = &[Field { is_required: false, ..DATASET[0] }];
pub const PREFETCH: &[Field] = &[URL, text("keep", "How long it is kept, as in 12h")];
pub const REMOVE: &[Field] = &[switch("remove", "Remove its directory entries too")];
pub const REDIRECT: &[Field] =
    &[operand("destination", "The new destination's URL"), text("out", "Which output: its path or its number")];
pub const KEEP: &[Field] = &[required(text("for", "At least how long from now, as in 7d"))];
