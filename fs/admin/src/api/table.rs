//! The table of routes.

use schemars::SchemaGenerator;

use super::invocation::{parser, start};
use super::route::Method::{Delete, Get, Patch, Post, Put};
use super::route::{Action, Method, Route, View};
use crate::operations::access::organization::{self, EXISTING, NEW};
use crate::operations::access::rules::{self, FILESYSTEM, GROUP};
use crate::operations::access::{credential, group, s3};
use crate::operations::cluster::{self, drive, host, key, scrub, stats, upgrade};
use crate::operations::filesystem::{delete, fsck, purge, quota, settings, show};
use crate::operations::snapshot::{self, clone, download, schedule, upload};
use crate::operations::tier::{self, attach, policy, transfer};
use crate::operations::{Operation, dataset, job};

/// The flags of an object store. `--provider` is left out on purpose: it makes storage hosts run a program, or send their
/// own credentials to a URL.
const STORE: &str = "endpoint region account credentials profile anonymous ca_file addressing sse \
    sse_kms_key sse_customer_key checksum no_check";

const fn view(path: &'static str, view: View, summary: &'static str) -> Route {
    Route { method: Get, path, action: Action::View(view), summary }
}

/// A route that runs an operation. `words` is the equivalent command, and `fields` names the arguments that a request
/// may give. It can reach no others.
const fn run<O: Operation + 'static>(
    method: Method,
    path: &'static str,
    words: &'static str,
    summary: &'static str,
    fields: &'static [&'static str],
) -> Route {
    let schema = SchemaGenerator::subschema_for::<O::Reply>;
    let action = Action::Operation { words, fields, parser: parser::<O>, start: start::<O>, schema };
    Route { method, path, action, summary }
}

/// Every route that needs a token.
pub static ROUTES: &[Route] = &[
    view("/status", View::Status, "Show the health of hosts, drives, filesystems and staging"),
    view("/alerts", View::Alerts, "List the active alerts"),
    view("/events", View::Events, "List events"),
    view("/history", View::History, "Show recent rates and the capacity trend"),
    view("/jobs/io", View::JobIo, "Show current I/O by job"),
    run::<stats::Show>(Get, "/stats", "stats", "Show each host's counters", &[]),
    run::<cluster::settings::Configure>(Get, "/settings", "cluster set", "Show the background settings", &[]),
    run::<cluster::settings::Configure>(
        Patch,
        "/settings",
        "cluster set",
        "Change the background settings",
        &["rebuild_delay rebuild_rate scrub_every scrub_rate pack_rate balance_above spare ec pause resume"],
    ),
    run::<upgrade::Status>(Get, "/upgrade", "cluster upgrade status", "Show the progress of an upgrade", &[]),
    run::<upgrade::Finish>(
        Post,
        "/upgrade/finish",
        "cluster upgrade finish",
        "Finish an upgrade, which ends rollback",
        &[],
    ),
    run::<host::List>(Get, "/hosts", "cluster host list", "List hosts", &[]),
    run::<host::Add>(Post, "/hosts", "cluster host add", "Add running hosts", &["addresses"]),
    run::<host::SetAddress>(
        Patch,
        "/hosts",
        "cluster host set-address",
        "Record the new addresses of hosts",
        &["addresses"],
    ),
    run::<host::OkToStop>(
        Get,
        "/hosts/{host}/ok-to-stop",
        "cluster host ok-to-stop",
        "Check that a host may be stopped",
        &[],
    ),
    run::<host::OkToStop>(
        Get,
        "/racks/{rack}/ok-to-stop",
        "cluster host ok-to-stop --rack",
        "Check that a rack may be stopped",
        &[],
    ),
    run::<host::Set>(Patch, "/hosts/{host}", "cluster host set", "Put a host into a rack", &["rack"]),
    run::<host::Drain>(Put, "/hosts/{host}/drain", "cluster host drain", "Drain a host", &[]),
    run::<host::Drain>(Delete, "/hosts/{host}/drain", "cluster host drain --cancel", "Stop draining a host", &[]),
    run::<host::Remove>(Delete, "/hosts/{host}", "cluster host remove", "Remove a drained host", &["force"]),
    run::<drive::Add>(Post, "/hosts/{host}/drives", "cluster drive add", "Add drives to a host", &["path class"]),
    run::<drive::List>(Get, "/drives", "cluster drive list", "List drives", &[]),
    run::<drive::Drain>(Put, "/drives/{drive}/drain", "cluster drive drain", "Drain a drive", &[]),
    run::<drive::Drain>(Delete, "/drives/{drive}/drain", "cluster drive drain --cancel", "Stop draining a drive", &[]),
    run::<drive::Remove>(Delete, "/drives/{drive}", "cluster drive remove", "Remove a drained drive", &["force"]),
    run::<key::Status>(Get, "/keys", "cluster key status", "Show the cluster keys in use, by fingerprint", &[]),
    run::<scrub::Scrub>(Get, "/scrub", "scrub --status", "Show scrub progress and results", &[]),
    run::<scrub::Scrub>(Post, "/scrub", "scrub --no-wait", "Start a scrub", &[]),
    run::<show::List>(Get, "/filesystems", "fs list", "List filesystems", &[]),
    run::<settings::Create>(
        Post,
        "/filesystems",
        "fs create",
        "Create a filesystem",
        &["name compression capacity org group encrypt"],
    ),
    run::<show::Show>(Get, "/filesystems/{fs}", "fs show", "Show a filesystem", &[]),
    run::<settings::Update>(
        Patch,
        "/filesystems/{fs}",
        "fs update",
        "Change a filesystem",
        &["compression capacity dedup"],
    ),
    run::<delete::Delete>(
        Delete,
        "/filesystems/{fs}",
        "fs delete",
        "Delete a filesystem and all its files",
        &["yes keep_objects legacy"],
    ),
    run::<crate::operations::filesystem::forget_node::ForgetNode>(
        Delete,
        "/filesystems/{fs}/nodes/{node}",
        "fs forget-node",
        "Give up the unsent writes of a dead node",
        &[],
    ),
    run::<fsck::Check>(Post, "/filesystems/{fs}/fsck", "fsck", "Check or repair metadata", &["repair"]),
    run::<transfer::Import>(
        Post,
        "/filesystems/{fs}/import",
        "fs import",
        "Create a file for each object below a URL",
        &["url path sealed include exclude"],
    ),
    run::<transfer::Export>(
        Post,
        "/filesystems/{fs}/export",
        "fs export",
        "Copy files to a URL",
        &["path url conflict include exclude"],
    ),
    run::<transfer::Recall>(
        Post,
        "/filesystems/{fs}/recall",
        "fs recall",
        "Copy cold data to the drives",
        &["path range"],
    ),
    run::<transfer::Evict>(
        Post,
        "/filesystems/{fs}/evict",
        "fs evict",
        "Free the hot copy of data",
        &["path range tier"],
    ),
    run::<transfer::Collect>(
        Post,
        "/filesystems/{fs}/collect",
        "fs tier collect",
        "Delete unreferenced evicted objects",
        &["dry_run compact legacy"],
    ),
    run::<tier::List>(Get, "/filesystems/{fs}/tiers", "fs tier list", "List cold tiers", &[]),
    run::<attach::Attach>(
        Post,
        "/filesystems/{fs}/tiers",
        "fs tier attach",
        "Attach a cold tier",
        &["name url id", STORE],
    ),
    run::<attach::Update>(Patch, "/filesystems/{fs}/tiers/{tier}", "fs tier update", "Change a tier", &[STORE]),
    run::<tier::Detach>(Delete, "/filesystems/{fs}/tiers/{tier}", "fs tier detach", "Detach a tier", &["force"]),
    run::<attach::Check>(
        Post,
        "/filesystems/{fs}/tiers/{tier}/check",
        "fs tier check",
        "Try a tier from every host",
        &[],
    ),
    run::<tier::Usage>(
        Get,
        "/filesystems/{fs}/tier-usage",
        "fs tier usage",
        "Show the data that is only in each tier",
        &[],
    ),
    run::<policy::Show>(Get, "/filesystems/{fs}/policy", "fs tier policy show", "Show the tiering policy", &[]),
    run::<policy::Set>(
        Put,
        "/filesystems/{fs}/policy",
        "fs tier policy set",
        "Set the tiering policy",
        &["move_after warm_after min_size high low path tier"],
    ),
    run::<policy::Clear>(Delete, "/filesystems/{fs}/policy", "fs tier policy clear", "Remove the tiering policy", &[]),
    run::<purge::Usage>(
        Get,
        "/filesystems/{fs}/usage",
        "fs usage",
        "Show usage by user, directory and age",
        &["path user"],
    ),
    run::<purge::Show>(Get, "/filesystems/{fs}/purge", "fs purge show", "Show the purge policy", &[]),
    run::<purge::Set>(
        Put,
        "/filesystems/{fs}/purge",
        "fs purge set",
        "Set the purge policy",
        &["path after notice grace exempt exempt_user exempt_group no_mail dry_run"],
    ),
    run::<purge::Clear>(Delete, "/filesystems/{fs}/purge", "fs purge clear", "Turn purging off", &[]),
    run::<quota::List>(Get, "/filesystems/{fs}/quotas", "fs quota list", "List quotas and usage", &["all"]),
    run::<quota::Set>(
        Put,
        "/filesystems/{fs}/quotas",
        "fs quota set",
        "Set the quota of one owner",
        &["user group path job hard_limit soft_limit hard_files soft_files grace"],
    ),
    run::<quota::Unset>(
        Delete,
        "/filesystems/{fs}/quotas",
        "fs quota unset",
        "Remove the quota of one owner",
        &["user group path job"],
    ),
    run::<snapshot::List>(Get, "/filesystems/{fs}/snapshots", "fs snapshot list", "List snapshots", &[]),
    run::<snapshot::Create>(Post, "/filesystems/{fs}/snapshots", "fs snapshot create", "Take a snapshot", &["name"]),
    run::<snapshot::Delete>(
        Delete,
        "/filesystems/{fs}/snapshots/{snapshot}",
        "fs snapshot delete",
        "Delete a snapshot",
        &["force"],
    ),
    run::<snapshot::Restore>(
        Post,
        "/filesystems/{fs}/snapshots/{snapshot}/restore",
        "fs snapshot restore",
        "Return a filesystem to a snapshot",
        &["yes"],
    ),
    run::<upload::Upload>(
        Post,
        "/filesystems/{fs}/snapshots/{snapshot}/upload",
        "fs snapshot upload",
        "Write a snapshot to a cold tier",
        &["tier"],
    ),
    run::<schedule::List>(
        Get,
        "/filesystems/{fs}/schedules",
        "fs snapshot schedule list",
        "List snapshot schedules",
        &[],
    ),
    run::<schedule::Set>(
        Put,
        "/filesystems/{fs}/schedules/{schedule}",
        "fs snapshot schedule set",
        "Set a snapshot schedule",
        &["every keep"],
    ),
    run::<schedule::Remove>(
        Delete,
        "/filesystems/{fs}/schedules/{schedule}",
        "fs snapshot schedule remove",
        "Remove a snapshot schedule",
        &[],
    ),
    run::<clone::CloneSnapshot>(Post, "/clones", "fs clone", "Create a filesystem from a snapshot", &["source name"]),
    run::<download::Download>(
        Post,
        "/downloads",
        "fs download",
        "Create a filesystem from an uploaded snapshot",
        &["name locator", STORE, "capacity org group encrypt"],
    ),
    run::<settings::Rewrap>(
        Post,
        "/rewrap",
        "fs rewrap",
        "Wrap data keys with the current master key",
        &["filesystems force"],
    ),
    view("/organizations", View::Organizations, "List organizations with their capacities and filesystems"),
    run::<organization::Set<NEW>>(Post, "/organizations", "org create", "Create an organization", &["name capacity"]),
    run::<organization::Set<EXISTING>>(
        Patch,
        "/organizations/{org}",
        "org update",
        "Change its capacity",
        &["capacity"],
    ),
    run::<organization::Delete>(Delete, "/organizations/{org}", "org delete", "Delete an organization", &[]),
    run::<group::List>(Get, "/groups", "fs group list", "List filesystem groups", &[]),
    run::<group::Create>(
        Post,
        "/groups",
        "fs group create",
        "Create a filesystem group",
        &["name org compression encrypt move_after"],
    ),
    run::<group::Update>(
        Patch,
        "/groups/{group}",
        "fs group update",
        "Change a group's defaults",
        &["compression encrypt move_after"],
    ),
    run::<group::Delete>(Delete, "/groups/{group}", "fs group delete", "Delete an empty group", &[]),
    run::<rules::List<GROUP>>(Get, "/groups/{group}/rules", "fs group access list", "List a group's export rules", &[]),
    run::<rules::Add<GROUP>>(
        Post,
        "/groups/{group}/rules",
        "fs group access add",
        "Add a rule",
        &["credential address ro path users groups root_squash before"],
    ),
    run::<rules::Remove<GROUP>>(Delete, "/groups/{group}/rules/{rule}", "fs group access remove", "Remove a rule", &[]),
    run::<rules::List<FILESYSTEM>>(Get, "/filesystems/{fs}/rules", "fs access list", "List export rules", &[]),
    run::<rules::Add<FILESYSTEM>>(
        Post,
        "/filesystems/{fs}/rules",
        "fs access add",
        "Add a rule",
        &["credential address ro path users groups root_squash before"],
    ),
    run::<rules::Remove<FILESYSTEM>>(
        Delete,
        "/filesystems/{fs}/rules/{rule}",
        "fs access remove",
        "Remove a rule",
        &[],
    ),
    run::<credential::List>(Get, "/credentials", "credential list", "List credentials", &["all"]),
    run::<credential::Create>(
        Post,
        "/credentials",
        "credential create --print",
        "Create a credential",
        &["name role org fs"],
    ),
    run::<credential::Revoke>(Delete, "/credentials/{credential}", "credential revoke", "Revoke a credential", &[]),
    run::<s3::ListBuckets>(Get, "/buckets", "s3 bucket list", "List the S3 gateway's buckets", &[]),
    run::<s3::AddBucket>(
        Post,
        "/buckets",
        "s3 bucket add",
        "Serve a directory as a bucket",
        &["name place snapshot ro file_mode directory_mode"],
    ),
    run::<s3::RemoveBucket>(Delete, "/buckets/{bucket}", "s3 bucket remove", "Stop serving a bucket", &[]),
    run::<s3::ListKeys>(Get, "/s3-keys", "s3 key list", "List S3 keys", &[]),
    run::<s3::CreateKey>(Post, "/s3-keys", "s3 key create", "Create an S3 key", &["user! bucket ro expires org"]),
    run::<s3::RevokeKey>(Delete, "/s3-keys/{key}", "s3 key revoke", "Revoke an S3 key", &[]),
    run::<s3::ReinstateKeys>(Post, "/s3-keys/{key}/reinstate", "s3 key reinstate", "Reinstate a suspended S3 key", &[]),
    run::<dataset::List>(Get, "/datasets", "dataset list", "List datasets", &["dataset"]),
    run::<dataset::Prefetch>(
        Post,
        "/datasets/prefetch",
        "dataset prefetch",
        "Stage a source ahead of jobs",
        &["url keep include exclude"],
    ),
    run::<dataset::Pin>(Post, "/datasets/pin", "dataset pin", "Keep a dataset hot", &["dataset"]),
    run::<dataset::Unpin>(Post, "/datasets/unpin", "dataset unpin", "End a pin or a prefetch", &["dataset"]),
    run::<dataset::Evict>(Post, "/datasets/evict", "dataset evict", "Free a dataset's space", &["dataset remove"]),
    run::<job::Status>(Get, "/jobs", "job status", "List the staging of all jobs", &[]),
    run::<job::Status>(Get, "/jobs/{job}", "job status", "Show a job's staging", &[]),
    run::<job::Report>(Get, "/jobs/{job}/report", "job report", "Show a job's report", &[]),
    run::<job::Retry>(Post, "/jobs/{job}/retry", "job retry", "Retry failed staging or a parked output", &[]),
    run::<job::Cancel>(Post, "/jobs/{job}/cancel", "job cancel", "Stop a job's transfers", &[]),
    run::<job::Redirect>(
        Post,
        "/jobs/{job}/redirect",
        "job redirect",
        "Deliver an output to another destination",
        &["destination out"],
    ),
    run::<job::Discard>(
        Post,
        "/jobs/{job}/discard",
        "job discard",
        "Give up undelivered outputs and delete the scratch",
        &[],
    ),
    run::<job::Keep>(Post, "/jobs/{job}/keep", "job keep", "Keep the scratch for longer", &["for"]),
];
