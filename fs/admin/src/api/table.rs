//! The table of routes.

use forebay_wire::dataset::DatasetReply;
use forebay_wire::stager::TierStatus;
use schemars::{JsonSchema, SchemaGenerator};

use super::fields as f;
use super::route::Method::{Delete, Get, Patch, Post, Put};
use super::route::{Action, Field, Method, Route, View};
use crate::replies::jobs::{Jobs, Report};
use crate::replies::{Named, cluster as c, filesystems as fs, tiers as t};
use crate::status::Host;
use crate::upgrade::Upgrade;

type Fields = &'static [&'static [Field]];

const fn view(path: &'static str, view: View, summary: &'static str, fields: Fields) -> Route {
    Route { method: Get, path, action: Action::View(view), summary, fields }
}

/// A route that runs a command which prints a `T`.
const fn run<T: JsonSchema>(
    method: Method,
    path: &'static str,
    words: &'static str,
    summary: &'static str,
    fields: Fields,
) -> Route {
    Route { method, path, action: Action::Command(words, SchemaGenerator::subschema_for::<T>), summary, fields }
}

/// Every route that needs a token.
pub static ROUTES: &[Route] = &[
    view("/status", View::Status, "Show the health of hosts, drives, filesystems and staging", &[]),
    view("/alerts", View::Alerts, "List the active alerts", &[]),
    view("/events", View::Events, "List events", &[f::EVENTS]),
    view("/history", View::History, "Show recent rates and the capacity trend", &[f::HISTORY]),
    view("/jobs/io", View::JobIo, "Show current I/O by job", &[]),
    run::<c::Counters>(Get, "/stats", "stats", "Show each host's counters", &[]),
    run::<c::Settings>(Get, "/settings", "cluster set", "Show the background settings", &[]),
    run::<c::Settings>(Patch, "/settings", "cluster set", "Change the background settings", &[f::SETTINGS]),
    run::<Upgrade>(Get, "/upgrade", "cluster upgrade status", "Show the progress of an upgrade", &[]),
    run::<c::FinishedUpgrade>(
        Post,
        "/upgrade/finish",
        "cluster upgrade finish",
        "Finish an upgrade, which ends rollback",
        &[],
    ),
    run::<Vec<Host>>(Get, "/hosts", "cluster host list", "List hosts", &[]),
    run::<Vec<c::HostAddress>>(Post, "/hosts", "cluster host add", "Add running hosts", &[f::NEW_HOSTS]),
    run::<Vec<c::HostAddress>>(
        Patch,
        "/hosts",
        "cluster host set-address",
        "Record the new addresses of hosts",
        &[f::NEW_HOSTS],
    ),
    run::<c::OkToStop>(
        Get,
        "/hosts/{host}/ok-to-stop",
        "cluster host ok-to-stop",
        "Check that a host may be stopped",
        &[],
    ),
    run::<c::HostDrain>(Put, "/hosts/{host}/drain", "cluster host drain", "Drain a host", &[]),
    run::<c::HostDrain>(Delete, "/hosts/{host}/drain", "cluster host drain --cancel", "Stop draining a host", &[]),
    run::<Named>(Delete, "/hosts/{host}", "cluster host remove", "Remove a drained host", &[f::FORCE]),
    run::<Vec<c::AddedDrive>>(
        Post,
        "/hosts/{host}/drives",
        "cluster drive add",
        "Add drives to a host",
        &[f::NEW_DRIVE],
    ),
    run::<Vec<c::DriveDetails>>(Get, "/drives", "cluster drive list", "List drives", &[]),
    run::<c::ChangedDrive>(Put, "/drives/{drive}/drain", "cluster drive drain", "Drain a drive", &[]),
    run::<c::ChangedDrive>(
        Delete,
        "/drives/{drive}/drain",
        "cluster drive drain --cancel",
        "Stop draining a drive",
        &[],
    ),
    run::<c::ChangedDrive>(Delete, "/drives/{drive}", "cluster drive remove", "Remove a drained drive", &[f::FORCE]),
    run::<c::Keys>(Get, "/keys", "cluster key status", "Show the cluster keys in use, by fingerprint", &[]),
    run::<c::Scrub>(Get, "/scrub", "scrub --status", "Show scrub progress and results", &[]),
    run::<c::Scrub>(Post, "/scrub", "scrub --no-wait", "Start a scrub", &[]),
    run::<Vec<fs::ListedFilesystem>>(Get, "/filesystems", "fs list", "List filesystems", &[]),
    run::<fs::CreatedFilesystem>(Post, "/filesystems", "fs create", "Create a filesystem", &[f::NEW_FS]),
    run::<fs::FilesystemDetails>(Get, "/filesystems/{fs}", "fs show", "Show a filesystem", &[]),
    run::<fs::UpdatedFilesystem>(Patch, "/filesystems/{fs}", "fs update", "Change a filesystem", &[f::CHANGED_FS]),
    run::<fs::DeletedFilesystem>(
        Delete,
        "/filesystems/{fs}",
        "fs delete",
        "Delete a filesystem and all its files",
        &[f::DELETED_FS],
    ),
    run::<fs::Fsck>(Post, "/filesystems/{fs}/fsck", "fsck", "Check or repair metadata", &[f::FSCK]),
    run::<t::Moved>(
        Post,
        "/filesystems/{fs}/import",
        "fs import",
        "Create a file for each object below a URL",
        &[f::IMPORT, f::PATTERNS],
    ),
    run::<t::Moved>(Post, "/filesystems/{fs}/export", "fs export", "Copy files to a URL", &[f::EXPORT, f::PATTERNS]),
    run::<t::Moved>(Post, "/filesystems/{fs}/recall", "fs recall", "Copy cold data to the drives", &[f::TARGET]),
    run::<t::Moved>(Post, "/filesystems/{fs}/evict", "fs evict", "Free the hot copy of data", &[f::TARGET, f::TIER]),
    run::<t::Collected>(
        Post,
        "/filesystems/{fs}/collect",
        "fs tier collect",
        "Delete unreferenced evicted objects",
        &[f::COLLECT],
    ),
    run::<Vec<TierStatus>>(Get, "/filesystems/{fs}/tiers", "fs tier list", "List cold tiers", &[]),
    run::<t::TriedTier>(
        Post,
        "/filesystems/{fs}/tiers",
        "fs tier attach",
        "Attach a cold tier",
        &[f::NEW_TIER, f::STORE],
    ),
    run::<t::TriedTier>(Patch, "/filesystems/{fs}/tiers/{tier}", "fs tier update", "Change a tier", &[f::STORE]),
    run::<Named>(Delete, "/filesystems/{fs}/tiers/{tier}", "fs tier detach", "Detach a tier", &[f::FORCE]),
    run::<t::TriedTier>(
        Post,
        "/filesystems/{fs}/tiers/{tier}/check",
        "fs tier check",
        "Try a tier from every host",
        &[],
    ),
    run::<Vec<t::TierUsage>>(
        Get,
        "/filesystems/{fs}/tier-usage",
        "fs tier usage",
        "Show the data that is only in each tier",
        &[],
    ),
    run::<Option<t::Policy>>(Get, "/filesystems/{fs}/policy", "fs tier policy show", "Show the tiering policy", &[]),
    run::<Option<t::Policy>>(
        Put,
        "/filesystems/{fs}/policy",
        "fs tier policy set",
        "Set the tiering policy",
        &[f::POLICY, f::TIER],
    ),
    run::<Option<t::Policy>>(
        Delete,
        "/filesystems/{fs}/policy",
        "fs tier policy clear",
        "Remove the tiering policy",
        &[],
    ),
    run::<Vec<fs::QuotaUsage>>(Get, "/filesystems/{fs}/quotas", "fs quota list", "List quotas and usage", &[f::ALL]),
    run::<fs::ChangedQuota>(
        Put,
        "/filesystems/{fs}/quotas",
        "fs quota set",
        "Set the quota of one owner",
        &[f::OWNER, f::QUOTA],
    ),
    run::<fs::ChangedQuota>(
        Delete,
        "/filesystems/{fs}/quotas",
        "fs quota unset",
        "Remove the quota of one owner",
        &[f::OWNER],
    ),
    run::<Vec<fs::ListedSnapshot>>(Get, "/filesystems/{fs}/snapshots", "fs snapshot list", "List snapshots", &[]),
    run::<fs::Snapshot>(
        Post,
        "/filesystems/{fs}/snapshots",
        "fs snapshot create",
        "Take a snapshot",
        &[f::NEW_SNAPSHOT],
    ),
    run::<fs::Snapshot>(
        Delete,
        "/filesystems/{fs}/snapshots/{snapshot}",
        "fs snapshot delete",
        "Delete a snapshot",
        &[f::HELD],
    ),
    run::<fs::Snapshot>(
        Post,
        "/filesystems/{fs}/snapshots/{snapshot}/restore",
        "fs snapshot restore",
        "Return a filesystem to a snapshot",
        &[f::RESTORE],
    ),
    run::<t::Upload>(
        Post,
        "/filesystems/{fs}/snapshots/{snapshot}/upload",
        "fs snapshot upload",
        "Write a snapshot to a cold tier",
        &[f::UPLOAD],
    ),
    run::<Vec<fs::Schedule>>(
        Get,
        "/filesystems/{fs}/schedules",
        "fs snapshot schedule list",
        "List snapshot schedules",
        &[],
    ),
    run::<fs::Schedule>(
        Put,
        "/filesystems/{fs}/schedules/{schedule}",
        "fs snapshot schedule set",
        "Set a snapshot schedule",
        &[f::SCHEDULE],
    ),
    run::<Named>(
        Delete,
        "/filesystems/{fs}/schedules/{schedule}",
        "fs snapshot schedule remove",
        "Remove a snapshot schedule",
        &[],
    ),
    run::<fs::ClonedFilesystem>(Post, "/clones", "fs clone", "Create a filesystem from a snapshot", &[f::CLONE]),
    run::<t::Download>(
        Post,
        "/downloads",
        "fs download",
        "Create a filesystem from an uploaded snapshot",
        &[f::DOWNLOAD, f::STORE],
    ),
    run::<DatasetReply>(Get, "/datasets", "dataset list", "List datasets", &[f::SOME_DATASET]),
    run::<DatasetReply>(
        Post,
        "/datasets/prefetch",
        "dataset prefetch",
        "Stage a source ahead of jobs",
        &[f::PREFETCH, f::PATTERNS],
    ),
    run::<DatasetReply>(Post, "/datasets/pin", "dataset pin", "Keep a dataset hot", &[f::DATASET]),
    run::<DatasetReply>(Post, "/datasets/unpin", "dataset unpin", "End a pin or a prefetch", &[f::DATASET]),
    run::<DatasetReply>(Post, "/datasets/evict", "dataset evict", "Free a dataset's space", &[f::DATASET, f::REMOVE]),
    run::<Jobs>(Get, "/jobs", "job status", "List the staging of all jobs", &[]),
    run::<Jobs>(Get, "/jobs/{job}", "job status", "Show a job's staging", &[]),
    run::<Report>(Get, "/jobs/{job}/report", "job report", "Show a job's report", &[]),
    run::<Jobs>(Post, "/jobs/{job}/retry", "job retry", "Retry failed staging or a parked output", &[]),
    run::<Jobs>(Post, "/jobs/{job}/cancel", "job cancel", "Stop a job's transfers", &[]),
    run::<Jobs>(
        Post,
        "/jobs/{job}/redirect",
        "job redirect",
        "Deliver an output to another destination",
        &[f::REDIRECT],
    ),
    run::<Jobs>(Post, "/jobs/{job}/discard", "job discard", "Give up undelivered outputs and delete the scratch", &[]),
    run::<Jobs>(Post, "/jobs/{job}/keep", "job keep", "Keep the scratch for longer", &[f::KEEP]),
];
