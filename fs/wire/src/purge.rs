//! A filesystem's purge policy, and the requests of `forebay fs usage` and `forebay fs purge` with their replies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Extended attribute of the root directory that holds the [`PurgePolicy`], as JSON.
pub const XATTR: &str = "trusted.forebay.purge";
/// The ages at which [`Usage`] divides files.
pub const AGES_S: [u64; 6] = [DAY_S, 7 * DAY_S, 30 * DAY_S, 60 * DAY_S, 90 * DAY_S, 365 * DAY_S];
const DAY_S: u64 = 86_400;

/// Which files are purged, and when. A release that does not know one of its fields purges nothing.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgePolicy {
    /// The directories that it covers, from the filesystem's root. Without any, purging is off.
    pub paths: Vec<String>,
    /// Files that have been unused for this long are purged.
    pub after_s: u64,
    /// Their owner is told at least this long before.
    pub notice_s: u64,
    /// They can be restored for this long.
    pub grace_s: u64,
    /// Whether each wait begins only when the stager has mailed the owner.
    pub sends_mail: bool,
    /// The files and directories that it leaves out.
    pub exempt_paths: Vec<String>,
    /// The users whose files it leaves out.
    pub exempt_uids: Vec<u32>,
    /// The groups whose files it leaves out.
    pub exempt_gids: Vec<u32>,
}

impl PurgePolicy {
    /// The largest error of a clock that is ignored.
    pub fn tolerance_s(&self) -> u64 {
        (self.notice_s.min(self.grace_s) / 20).clamp(3, 3_600)
    }
}

/// A number of files.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct FileTotal {
    /// The files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl FileTotal {
    /// Counts more files.
    pub fn add(&mut self, files: u64, bytes: u64) {
        *self = Self { files: self.files + files, bytes: self.bytes.saturating_add(bytes) };
    }
}

/// One walk through a policy's directories.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct PurgePass {
    /// When it began, in seconds since 1970.
    pub time_s: i64,
    /// The files that it found to be due soon.
    pub listed: FileTotal,
    /// The files that it purged.
    pub purged: FileTotal,
    /// The first file or directory that it had to leave out, and why.
    pub error: Option<String>,
}

/// A filesystem's purging.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct PurgeStatus {
    /// The policy, if purging is on.
    pub policy: Option<PurgePolicy>,
    /// The last pass.
    pub last_pass: Option<PurgePass>,
    /// The users whose files wait until the stager has mailed them.
    pub unmailed_users: u64,
}

/// A file that is due or was purged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct ListedFile {
    /// Its path from the filesystem's root.
    pub path: String,
    /// Its owner.
    pub uid: u32,
    /// Its bytes.
    pub bytes: u64,
    /// Seconds since its last use.
    pub unused_s: u64,
    /// The least seconds until it is purged, or removed for good. Missing until its owner is mailed.
    pub left_s: Option<u64>,
}

/// Files that are due or were purged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct FileList {
    /// All of them.
    pub total: FileTotal,
    /// At most 100,000 of them.
    pub files: Vec<ListedFile>,
}

/// The result of a restore.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct Restored {
    /// The files that are back.
    pub restored: FileTotal,
    /// Those that stay purged.
    pub failed: FileTotal,
    /// Their paths, each with the cause.
    pub errors: Vec<String>,
}

/// The files of one owner and age in one top directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct UsageRow {
    /// The owner.
    pub uid: u32,
    /// The directory, from the filesystem's root.
    pub directory: String,
    /// The job, dataset or workspace in it that has them, or `purged files`.
    #[serde(default)]
    pub name: Option<String>,
    /// The start of their range of ages: 0, or 1, 7, 30, 60, 90 or 365 days.
    pub unused_for_s: u64,
    /// Their number.
    pub files: u64,
    /// Their bytes, hot and cold.
    pub bytes: u64,
    /// The part that is only in a cold tier.
    pub cold_bytes: u64,
}

/// The regular files of a tree.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct Usage {
    /// Their totals.
    pub rows: Vec<UsageRow>,
    /// Seconds since the walk, if the stager has answered from an earlier one.
    pub age_s: u64,
}

/// Some of the files that are due or were purged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Selection {
    /// Only those at or below these paths, if there are any.
    pub paths: Vec<String>,
    /// Only those of this user. Only root can select those of others.
    pub uid: Option<u32>,
}

/// A request that a user makes through the stager.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum PurgeRequest {
    /// The usage below a directory.
    Usage(String),
    /// The policy.
    Status,
    /// The files that will be purged.
    Due(Selection),
    /// The files that can be restored.
    Purged(Selection),
    /// Restore files.
    Restore(Selection),
}

/// The reply to a [`PurgeRequest`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum PurgeReply {
    /// Reply to [`PurgeRequest::Usage`].
    Usage(Usage),
    /// Reply to [`PurgeRequest::Status`].
    Status(PurgeStatus),
    /// Reply to [`PurgeRequest::Due`] and [`PurgeRequest::Purged`].
    Files(FileList),
    /// Reply to [`PurgeRequest::Restore`].
    Restored(Restored),
}
