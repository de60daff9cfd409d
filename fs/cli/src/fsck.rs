//! `forebay fsck`: checks a filesystem's metadata, and repairs it.

use std::io::IsTerminal;

use forebay_admin::replies::filesystems::{Fsck, FsckFinding};
use forebay_client::{Filesystem, Summary};

use crate::connect::Connection;
use crate::output::Output;

/// Maximum number of findings whose paths are looked up. Each lookup takes a few RPCs.
const PATHS_MAX: usize = 1000;

#[derive(clap::Args)]
#[command(after_help = "\
The filesystem can stay in use during the check. Without --repair nothing is changed.
--repair never discards user data: it moves unreachable files and directories to /lost+found, named by inode number
and readable by root only. Files that lost data are listed; check their contents before you use them.

Exit codes: 0 no problems, or all were repaired; 1 problems remain; for the others see 'forebay --help'.")]
pub struct Arguments {
    /// The filesystem.
    fs: String,
    /// Repair the problems found.
    #[arg(long)]
    repair: bool,
}

/// Runs the check and returns the exit code.
pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<u8> {
    let fs = connection.filesystem(&arguments.fs).await?;
    let shows = std::io::stderr().is_terminal() && !output.is_json();
    let progress = |now: &str| {
        if shows {
            forebay_program::message!("{now}");
        }
    };
    let checked = fs.checker().run(arguments.repair, progress).await;
    let paths = match &checked {
        Ok(summary) => paths(&fs, summary).await,
        Err(_) => Vec::new(),
    };
    fs.abandon().await;
    let summary = checked?;
    print(&summary, &paths, output);
    Ok(u8::from(!is_clean(&summary)))
}

fn is_clean(summary: &Summary) -> bool {
    summary.complete && summary.findings.iter().all(|(_, repaired)| *repaired)
}

async fn paths(fs: &Filesystem, summary: &Summary) -> Vec<Option<String>> {
    let mut paths = Vec::new();
    for (finding, _) in summary.findings.iter().take(PATHS_MAX) {
        paths.push(fs.checker().path_of_finding(finding).await);
    }
    paths
}

fn print(summary: &Summary, paths: &[Option<String>], output: &Output) {
    let path = |place: usize| paths.get(place).and_then(Option::as_deref);
    let repaired = summary.findings.iter().filter(|(_, repaired)| *repaired).count();
    let findings = summary.findings.iter().enumerate().map(|(place, (finding, repaired))| FsckFinding {
        what: finding.to_string(),
        inode: finding.inode().map(|ino| ino.0),
        path: path(place).map(Into::into),
        repaired: *repaired,
    });
    let &Summary { inodes, names, shards, complete, unsettled: in_use, .. } = summary;
    let value = Fsck { inodes, names, shards, complete, in_use, repaired, findings: findings.collect() };
    output.print(&value, || {
        let mut lines: Vec<String> = Vec::new();
        for (place, (finding, repaired)) in summary.findings.iter().enumerate() {
            let path = path(place).map_or(String::new(), |path| format!("{path}: "));
            let state = if *repaired { " (repaired)" } else { "" };
            lines.push(format!("{path}{finding}{state}"));
        }
        if summary.unsettled > 0 {
            lines.push(format!(
                "{} inodes kept changing, so their directory entries were not checked",
                summary.unsettled
            ));
        }
        if !summary.complete {
            lines.push("the check is incomplete because shard leaders kept changing; run it again".into());
        }
        lines.push(format!(
            "{} inodes, {} names in {} shards checked, {} findings, {repaired} repaired",
            summary.inodes,
            summary.names,
            summary.shards,
            summary.findings.len()
        ));
        crate::output::join_lines(&lines)
    });
}
