//! `forebay fsck`: prints what a check of a filesystem's metadata has found.

use forebay_admin::operations::Connection;
use forebay_admin::operations::filesystem::fsck::Check;
use forebay_admin::replies::filesystems::{Fsck, FsckFinding};

use crate::output::{Output, join_lines};

/// Runs the check and returns the exit code.
pub async fn run(connection: &Connection, check: &Check, output: &Output) -> anyhow::Result<u8> {
    let reply = connection.perform(check).await?;
    output.print(&reply, || as_text(&reply));
    Ok(u8::from(!reply.complete || reply.repaired < reply.findings.len()))
}

fn as_text(Fsck { inodes, names, shards, complete, in_use, repaired, findings }: &Fsck) -> String {
    let mut lines = Vec::new();
    for FsckFinding { what, path, repaired, .. } in findings {
        let path = path.as_ref().map_or(String::new(), |path| format!("{path}: "));
        lines.push(format!("{path}{what}{}", if *repaired { " (repaired)" } else { "" }));
    }
    if *in_use > 0 {
        lines.push(format!("{in_use} inodes kept changing, so their directory entries were not checked"));
    }
    if !complete {
        lines.push("the check is incomplete because shard leaders kept changing; run it again".into());
    }
    let found = findings.len();
    lines.push(format!(
        "{inodes} inodes, {names} names in {shards} shards checked, {found} findings, {repaired} repaired"
    ));
    join_lines(&lines)
}
