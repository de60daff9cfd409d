//! The rules about filesystems, cold tiers, the stager, the webhook, open files, panics, clocks and versions.

use std::collections::BTreeMap;

use forebay_cluster::{SUSPENDED_CREDENTIALS, SUSPENDED_S3_KEYS};
use forebay_control::text::short_size;
use forebay_wire::report::StagerHealth;
use forebay_wire::stats;

use super::Severity::{Critical, Warning};
use super::{Findings, count, disk_fullness, some_of};
use crate::status::{Stager, Status, Tier};

/// The largest tolerated difference between a host's clock and the median of all hosts.
const SKEW_MS: u64 = 2000;
/// A daemon is close to its limit of open files from this percentage on.
const OPEN_FILES_PERCENT: f64 = 80.0;

/// A certificate that expires within this many days raises an alert.
const CERTIFICATE_NOTICE_DAYS: i64 = 14;

pub(super) fn check(status: &Status, found: &mut Findings) {
    for filesystem in &status.filesystems {
        if let Some(error) = &filesystem.error {
            let cause = format!("filesystem {} does not respond: {error}", filesystem.name);
            found.add(Warning, "filesystem-unresponsive", &filesystem.name, cause, "see 'forebay status -v'");
        }
        if let Some(cause) = &filesystem.unclaimed_upload {
            found.add(Warning, "upload-unclaimed", &filesystem.name, cause.clone(), "keep the upload until then");
        }
        if let Some(cause) = &filesystem.partial_restore {
            let remedy = crate::operations::snapshot::PARTIAL_RESTORE_REMEDY;
            found.add(Critical, "restore-partial", &filesystem.name, cause.clone(), remedy);
        }
        if filesystem.unfinished_download.is_some() {
            let cause = format!("the download into filesystem {} is running, or was interrupted", filesystem.name);
            let remedy = "wait for it, or run the same 'forebay fs download' again";
            found.add(Warning, "download-unfinished", &filesystem.name, cause, remedy);
        }
        if let Some(error) = &filesystem.policy_error {
            let cause = format!("the tiering policy of filesystem {} has left files hot: {error}", filesystem.name);
            let remedy = "fix that cause; the policy tries again by itself, as 'forebay fs tier policy show' reports";
            found.add(Warning, "policy-failing", &filesystem.name, cause, remedy);
        }
    }
    for entry in &status.tiers {
        tier(entry, found);
    }
    if let Some(state) = &status.stager {
        stager(state, found);
        // While the cluster is down, its own alert says so.
        if let (Some(error), None) = (&state.health.filesystem_error, &status.error) {
            let cause = format!("the stager cannot use its filesystem, so nothing is staged: {error}");
            let remedy = "check the storage hosts, the stager's credential ([storage] key_file) and its export rule";
            found.add(Critical, "stager-disconnected", "stager", cause, remedy);
        }
    }
    let left_days =
        status.certificate_end_s.map(|end_s| (end_s - (status.time_ms / 1000).cast_signed()).div_euclid(86_400));
    if let Some(days @ ..CERTIFICATE_NOTICE_DAYS) = left_days {
        let (severity, when) = if days < 0 {
            (Critical, "has expired".to_owned())
        } else {
            (Warning, format!("expires within {}", count(days as usize + 1, "day")))
        };
        let remedy = "replace the files of [admin] certificate and key; the daemon reads them again by itself";
        found.add(severity, "certificate-expiring", "admin", format!("the API's certificate {when}"), remedy);
    }
    if let Some(error) = &status.webhook_error {
        found.add(Warning, "webhook-failing", "admin", error.clone(), "events are kept, and are sent once it works");
    }
    for (host, counters) in status.hosts.iter().filter_map(|host| Some((&host.name, host.counters.as_ref()?))) {
        open_files(host, counters.get(stats::OPEN_FILES), counters.get(stats::OPEN_FILES_LIMIT), found);
        if let others @ 1.. = counters.get(forebay_cluster::UNREACHED_HOSTS) {
            let cause =
                format!("host {host} cannot reach {} that the cluster counts as up", count(others as usize, "host"));
            found.add(Warning, "host-partitioned", host, cause, "check the network between the hosts with this alert");
        }
        if counters.get(forebay_cluster::UNCHECKED_DRIVES) > 0 {
            let cause = format!("host {host} is still checking its drives after its start, or after corrupt reads");
            found.add(Warning, "drives-unchecked", host, cause, "wait for that");
        }
        if let uploads @ 1.. = counters.get(forebay_cluster::KEYLESS_UPLOADS) {
            let cause = format!("host {host} lacks the master key of {}", count(uploads as usize, "upload"));
            let remedy = "'forebay fs keys' lists them: upload again, rewrap or delete each, and run 'forebay scrub'";
            found.add(Warning, "upload-needs-old-key", host, cause, remedy);
        }
        if counters.get(stats::PANICKED) > 0 {
            let cause = format!("forebayd on {host} has panicked, which is a bug");
            let remedy = "report it with the host's log, and then delete the file last-panic in its --dir";
            found.add(Warning, "host-panicked", host, cause, remedy);
        }
    }
    clocks(status, found);
    mixed_versions(status, found);
    unfinished_upgrade(status, found);
    access(status, found);
}

fn access(status: &Status, found: &mut Findings) {
    let most = |name| status.hosts.iter().flat_map(|host| &host.counters).map(|all| all.get(name)).max().unwrap_or(0);
    let kinds = [(SUSPENDED_CREDENTIALS, "credential"), (SUSPENDED_S3_KEYS, "S3 key")];
    let suspended = kinds.map(|(name, kind)| (most(name) > 0).then(|| count(most(name) as usize, kind)));
    let suspended = Vec::from_iter(suspended.into_iter().flatten());
    if !suspended.is_empty() {
        let cause = format!("a recovery has suspended {}", suspended.join(" and "));
        let remedy = "check the export rules, 'forebay credential list' and 'forebay s3 key list', then reinstate or revoke each";
        found.add(Warning, "credentials-suspended", "cluster", cause, remedy);
    }
    if most(stats::SHARED_CLUSTER_KEYS) > 0 {
        let cause = "the hosts still accept a cluster key that compute nodes or the stager have had".to_owned();
        let remedy = "give those machines credentials, then rotate the key with 'forebay cluster key'";
        found.add(Warning, "cluster-key-shared", "cluster", cause, remedy);
    }
}

fn tier(tier: &Tier, found: &mut Findings) {
    let subject = format!("{}/{}", tier.filesystem, tier.name);
    if let Some(error) = &tier.error {
        let cause = format!("tier {subject} is unreachable from {}: {error}", some_of(&tier.failed_hosts));
        let remedy = "check the store, its credentials, and the network or mount on those hosts";
        found.add(Critical, "tier-unreachable", &subject, cause, remedy);
    } else if !tier.endpoints_down.is_empty() {
        let cause = format!("endpoints of tier {subject} do not respond: {}", some_of(&tier.endpoints_down));
        found.add(Warning, "tier-endpoint-down", &subject, cause, "check those servers; transfers use the others");
    }
}

fn stager(stager: &Stager, found: &mut Findings) {
    if let Some(error) = &stager.error {
        let remedy = "start forebay-stagerd on Slurm's controller; jobs with directives wait until then. If it runs, \
                      this host needs munge and a route to its port";
        found.add(Critical, "stager-away", "stager", error.clone(), remedy);
    }
    if let Some(error) = &stager.slurm_error {
        let cause = format!("the stager cannot read Slurm's job list, so no job is released or staged out: {error}");
        let remedy = "run squeue as root on the stager's host; check slurmctld, munge and [slurm] in site.toml";
        found.add(Critical, "slurm-unreadable", "stager", cause, remedy);
    }
    stager_health(&stager.health, found);
    if stager.parked_jobs > 0 {
        let mut cause = format!("outputs of {} could not be delivered", count(stager.parked_jobs, "job"));
        if let Some(first) = stager.parked.first() {
            cause += &format!("; job {}: {}", first.job, first.reason);
        }
        let remedy = "see 'forebay job status', fix the cause, and run 'forebay job retry JOB'";
        found.add(Warning, "outputs-parked", "stager", cause, remedy);
    }
    if stager.blocked_jobs > 0 {
        let mut cause = format!("a failure of the infrastructure blocks {}", count(stager.blocked_jobs, "job"));
        if let Some(first) = stager.queue.iter().find(|job| job.blocked) {
            cause += &format!("; job {}: {}", first.job, first.comment);
        }
        found.add(Warning, "staging-blocked", "stager", cause, "fix the cause that 'forebay job status' shows");
    }
}

fn stager_health(health: &StagerHealth, found: &mut Findings) {
    if let Some(error) = &health.release_error {
        let cause = format!("the stager cannot release jobs whose inputs are ready: {error}");
        let remedy = "run 'scontrol release JOB' as root on the stager's host; check [slurm] scontrol in site.toml";
        found.add(Critical, "release-failing", "stager", cause, remedy);
    }
    if let Some(error) = &health.network_error {
        let cause = format!("commands on other hosts cannot reach the stager: {error}");
        found.add(
            Warning,
            "stager-port-closed",
            "stager",
            cause,
            "free the port or change [remote] port, and restart the stager",
        );
    }
    if let Some(error) = &health.mail_error {
        let cause = format!("the stager cannot send mail, so the removal of users' files waits: {error}");
        let remedy = "set [notify] mail_program in site.toml to a program like mail(1), and restart the stager";
        found.add(Warning, "mail-failing", "stager", cause, remedy);
    }
    if health.access_rules_changed {
        let cause = "the stager's site.toml has [[access]] entries that it does not apply, or cannot be loaded";
        let remedy = "on its host: forebay-site check && systemctl restart forebay-stagerd";
        found.add(Warning, "access-rules-not-applied", "stager", cause.to_owned(), remedy);
    }
    if let Some((severity, percent)) = disk_fullness(health.journal_disk_bytes, health.journal_free_bytes) {
        let code = if severity == Critical { "journal-disk-full" } else { "journal-disk-nearly-full" };
        let free = short_size(health.journal_free_bytes);
        let cause = format!("the disk of the stager's journal is {percent:.0} % full, with {free} free");
        found.add(
            severity,
            code,
            "stager",
            cause,
            "free space on the filesystem of [store] journal; the stager stops when it is full",
        );
    }
    open_files("stager", health.open_files, health.open_files_limit, found);
}

fn open_files(daemon: &str, open: u64, limit: u64, found: &mut Findings) {
    if limit > 0 && open as f64 >= limit as f64 * OPEN_FILES_PERCENT / 100.0 {
        let cause =
            format!("{daemon} uses {open} of its {limit} file descriptors, and accepts no connection beyond them");
        found.add(Warning, "open-files-high", daemon, cause, "raise LimitNOFILE in its unit, and restart it");
    }
}

/// Compares with the median, so that a wrong clock on the machine that took the snapshot blames no host.
fn clocks(status: &Status, found: &mut Findings) {
    let mut offsets: Vec<_> =
        status.hosts.iter().filter_map(|host| Some((host.clock_offset_ms?, &host.name))).collect();
    offsets.sort();
    let Some(&(median, _)) = offsets.get(offsets.len() / 2) else { return };
    for (offset, name) in offsets.into_iter().filter(|(offset, _)| offset.abs_diff(median) > SKEW_MS) {
        let seconds = offset.abs_diff(median) as f64 / 1000.0;
        let side = if offset > median { "ahead of" } else { "behind" };
        let cause = format!("the clock of {name} is {seconds:.1} s {side} the other hosts");
        found.add(Warning, "clock-skew", name, cause, "check its time synchronization, as with 'chronyc tracking'");
    }
}

pub(super) fn mixed_versions(status: &Status, found: &mut Findings) {
    let hosts = status.hosts.iter().map(|host| (&host.version, host.name.as_str()));
    let mut users: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (version, name) in hosts.chain(status.stager.iter().map(|stager| (&stager.version, "the stager"))) {
        if let Some(release) = version.as_deref().and_then(|version| version.split_whitespace().next()) {
            users.entry(release).or_default().push(name);
        }
    }
    let levels = status.hosts.iter().filter_map(|host| host.level);
    let remedy = "install the same release everywhere; 'forebay cluster upgrade status' shows the next step";
    if users.len() > 1 {
        let list: Vec<_> = users.iter().map(|(release, names)| format!("{release} on {}", some_of(names))).collect();
        let cause = format!("different releases are running: {}", list.join("; "));
        found.add(Warning, "mixed-versions", "cluster", cause, remedy);
    } else if let Some(newest) = levels.clone().max().filter(|newest| levels.clone().any(|level| level < *newest)) {
        let older = status.hosts.iter().filter(|host| host.level.is_some_and(|level| level < newest));
        let names: Vec<&str> = older.map(|host| host.name.as_str()).collect();
        let cause =
            format!("different builds are running: no support for cluster level {newest} on {}", some_of(&names));
        found.add(Warning, "mixed-versions", "cluster", cause, remedy);
    }
}

fn unfinished_upgrade(status: &Status, found: &mut Findings) {
    if let Some(level) = status.level
        && !status.hosts.is_empty()
        && status.hosts.iter().all(|host| host.level.is_some_and(|supported| supported > level))
    {
        let cause =
            format!("every host is upgraded, but the cluster is still at level {level}, so new features are off");
        let remedy = "run 'forebay cluster upgrade finish' once no rollback is needed";
        found.add(Warning, "upgrade-unfinished", "cluster", cause, remedy);
    }
}
