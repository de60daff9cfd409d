//! Checks a filesystem's metadata, and repairs it.

use clap::Args;
use forebay_client::{Filesystem, Summary};

use crate::events::Category;
use crate::operations::snapshot::{PARTIAL_RESTORE_REMEDY, incomplete_text, partial_restore};
use crate::operations::{Connection, Operation};
use crate::replies::filesystems::{Fsck, FsckFinding};

/// Maximum number of findings whose paths are looked up. Each lookup takes a few RPCs.
const PATHS_MAX: usize = 1000;

/// Check a filesystem's metadata while it is in use, and repair it.
#[derive(Args)]
#[command(after_help = "\
The filesystem can stay in use during the check. Without --repair nothing is changed.
--repair never discards user data: it moves unreachable files and directories to /lost+found, named by inode number
and readable by root only. Files that lost data are listed; check their contents before you use them.
After 'forebay cluster recover', it also frees the space of snapshots that are no longer listed.

Exit codes: 0 no problems, or all were repaired; 1 problems remain; for the others see 'forebay --help'.")]
pub struct Check {
    /// The filesystem.
    pub fs: String,
    /// Repair the problems found.
    #[arg(long)]
    pub repair: bool,
}

impl Operation for Check {
    type Reply = Fsck;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let has_terminal = !connection.frontend.progress_bar().is_hidden();
        let progress = |now: &str| {
            if has_terminal {
                connection.frontend.notice(now);
            }
        };
        let check = async |fs: &Filesystem| {
            // First, because a lost snapshot may keep the filesystem paused. The check reports a shard that cannot answer.
            let snapshots = snapshot_findings(fs, self.repair).await;
            let summary = fs.checker().run(self.repair, progress).await?;
            let mut reply = reply(&summary, &paths(fs, &summary).await);
            let snapshots =
                if summary.complete && summary.findings.is_empty() { Some(snapshots?) } else { snapshots.ok() };
            reply.repaired += snapshots.iter().flatten().filter(|finding| finding.repaired).count();
            reply.findings.extend(snapshots.into_iter().flatten());
            for file in fs.checker().lost_files().await? {
                let owner = super::quota::account_name(forebay_types::Owner::User(file.attr.uid));
                let what = format!(
                    "{} of its {} bytes are in stripes with too few chunks left, and may be unreadable; it belongs to {owner}",
                    file.bytes, file.attr.size
                );
                reply.findings.push(FsckFinding {
                    what,
                    inode: Some(file.attr.ino.0),
                    path: Some(file.path),
                    repaired: false,
                });
            }
            Ok(reply)
        };
        connection.with_filesystem(&self.fs, check).await
    }

    fn event(&self) -> Option<Category> {
        self.repair.then_some(Category::Filesystem)
    }
}

async fn snapshot_findings(fs: &Filesystem, repair: bool) -> anyhow::Result<Vec<FsckFinding>> {
    let found = fs.snapshot_mismatches().await?;
    if repair {
        fs.drop_unlisted_snapshots(&found).await?;
    }
    let finding = |what, repaired| FsckFinding { what, inode: None, path: None, repaired };
    let unlisted = found.unlisted.iter().map(|id| {
        let number = id.snapshot_number();
        finding(format!("a recovery has lost snapshot {number}, and shards still keep its data"), repair)
    });
    let incomplete = found.incomplete.iter().map(|entry| finding(incomplete_text(fs.name(), &entry.name), false));
    let partial = partial_restore(fs).await?.map(|what| finding(format!("{what}; {PARTIAL_RESTORE_REMEDY}"), false));
    Ok(unlisted.chain(incomplete).chain(partial).collect())
}

async fn paths(fs: &Filesystem, summary: &Summary) -> Vec<Option<String>> {
    let mut paths = Vec::new();
    for (finding, _) in summary.findings.iter().take(PATHS_MAX) {
        paths.push(fs.checker().path_of_finding(finding).await);
    }
    paths
}

fn reply(summary: &Summary, paths: &[Option<String>]) -> Fsck {
    let path = |place: usize| paths.get(place).and_then(Option::as_deref);
    let repaired = summary.findings.iter().filter(|(_, repaired)| *repaired).count();
    let findings = summary.findings.iter().enumerate().map(|(place, (finding, repaired))| FsckFinding {
        what: finding.to_string(),
        inode: finding.inode().map(|ino| ino.0),
        path: path(place).map(Into::into),
        repaired: *repaired,
    });
    let &Summary { inodes, names, shards, complete, unsettled: in_use, .. } = summary;
    Fsck { inodes, names, shards, complete, in_use, repaired, findings: findings.collect() }
}
