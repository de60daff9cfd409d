//! Builds the state for a successor from a killed daemon's notes.

use forebay_client::SavedSession;
use forebay_control::node::PathBytes;
use forebay_direct::monotonic_ns;
use forebay_fuse::session::SkippedFlush;
use forebay_types::InodeId;
use nix::libc::O_RDWR;

use super::{Lineage, Noted, Plan};
use crate::restart::state::{
    Saved, SavedDatasets, SavedDirectories, SavedFile, SavedJob, SavedJobs, SavedMain, SavedMappedFile,
    SavedPassthrough, SavedPlaces, SavedSnapshots, SavedWriteErrors, SavedWriter,
};

pub(super) fn build(
    plan: &Plan,
    noted: &Noted,
    session: SavedSession,
    (completed, lineage): (Vec<(u64, Option<InodeId>)>, Lineage),
) -> Saved {
    let places = |at: usize| {
        let nodes = Vec::from_iter(noted.places[at].values().cloned());
        SavedPlaces { allocated: 0, nodes }
    };
    let datasets = plan.datasets.clone().map(|([outer, read_only], created)| SavedDatasets {
        mounts: [(outer, places(0)), (read_only, places(1))],
        created,
        streaming: Vec::new(),
    });
    Saved {
        paused_at_ns: lineage.deaths_ns.last().copied().unwrap_or_default(),
        saved_at_ns: monotonic_ns(),
        session,
        lineage,
        root: plan.root,
        is_rule_read_only: plan.is_rule_read_only,
        main: main(plan, noted, completed),
        datasets,
        read_cache: plan.read_cache,
        node: plan.node_socket.clone().map(|socket| (socket, jobs(noted))),
        restart_socket: plan.restart_socket.clone(),
        io_limits: noted.limits.clone(),
    }
}

fn main(plan: &Plan, noted: &Noted, completed: Vec<(u64, Option<InodeId>)>) -> SavedMain {
    let (mut files, mut appenders, mut mapped, mut open) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (&ino, handles) in &noted.files {
        // It is not known which pages the kernel has.
        let access = handles.iter().map(|(handle, open)| (*handle, open.access)).collect();
        files.push(SavedFile { ino, handles: access, uncached_from: u64::MAX });
        appenders.extend(handles.iter().filter(|(_, open)| open.is_direct).map(|(handle, _)| (ino, *handle)));
        open.push((ino, handles.len() as u32, handles.values().any(|open| open.by_copy)));
        let may_map = handles.iter().filter(|(_, open)| open.access == O_RDWR && !open.by_copy);
        let handles = Vec::from_iter(may_map.map(|(handle, _)| *handle));
        if !handles.is_empty() {
            let pages = noted.pages.get(&ino).cloned().unwrap_or_default().into_iter().collect();
            mapped.push(SavedMappedFile { ino, handles, is_mapped: None, pages });
        }
    }
    let [listings, of_snapshots] = noted.listings.clone().map(Vec::from_iter);
    let nodes = noted.snapshot_nodes.values().cloned().collect();
    SavedMain {
        connection: plan.main.clone(),
        files,
        appenders,
        mapped,
        write_errors: SavedWriteErrors {
            by_handle: noted.handle_errors.iter().map(|(handle, errno)| (*handle, *errno, Vec::new())).collect(),
            by_inode: noted.inode_errors.clone().into_iter().collect(),
        },
        writers: noted.dead_writers.values().cloned().collect(),
        listings,
        // Their dentries have expired, so the next lookups fill this again.
        directories: SavedDirectories { known: Vec::new(), names: Vec::new() },
        snapshots: SavedSnapshots { last_node: 0, nodes, listings: of_snapshots },
        passthrough: plan.has_passthrough.then(|| SavedPassthrough { copies: noted.copies.clone(), open }),
        has_unknown_pages: true,
        completed,
    }
}

/// The files that programs have left open for writing when they died, which the successor marks on their release.
pub(super) fn dead_writers(noted: &Noted, flushes: &[SkippedFlush]) -> Vec<SavedWriter> {
    let writes = |handle| noted.files.values().any(|handles| handles.get(&handle).is_some_and(|open| open.writes()));
    let writer = |flush: &SkippedFlush| {
        let jobs = noted.jobs.values().map(|job| &job.checkpoints).filter(|watched| watched.uid == flush.uid);
        SavedWriter { handle: flush.handle.0, writer: None, affected: jobs.cloned().collect() }
    };
    flushes.iter().filter(|flush| flush.has_died && writes(flush.handle.0)).map(writer).collect()
}

/// The counts of bytes begin again.
fn jobs(noted: &Noted) -> SavedJobs {
    let job = |job: &SavedJob| {
        let [failed_call, loss] = [false, true].map(|is_loss| noted.job_errors.get(&(job.job, is_loss)).cloned());
        SavedJob { start: PathBytes::default(), failed_call, loss, ..job.clone() }
    };
    let attached = noted.jobs.values().map(job).collect();
    SavedJobs { bytes: PathBytes::default(), attached, flushing: noted.flushing.clone() }
}
