//! The stager's Prometheus metrics. They name no job and no user.

use std::sync::Arc;

use forebay_control::stager::JobPhase;
use forebay_net::metrics::{MetricsListener, Page};
use forebay_wire::metrics::{STAGER_JOBS, STAGER_REMAINING_BYTES, STAGER_STAGED_BYTES, STAGER_STAGED_FILES};

use crate::daemon::{Caller, Handle, LoopReply, LoopRequest};
use crate::throughput::{Staged, Throughput};

/// Serves until dropped.
pub async fn serve(listener: MetricsListener, daemon: Handle, throughput: Arc<Throughput>) {
    listener.serve(move || collect(daemon.clone(), throughput.totals())).await;
}

async fn collect(daemon: Handle, staged: [Staged; 2]) -> Page {
    let mut page = Page::default();
    for (direction, Staged { bytes, files }) in ["in", "out"].into_iter().zip(staged) {
        page.add(STAGER_STAGED_BYTES, &[("direction", direction)], bytes);
        page.add(STAGER_STAGED_FILES, &[("direction", direction)], files);
    }
    let Some(LoopReply::Jobs(jobs)) = daemon.ask(Caller { uid: 0 }, LoopRequest::Status(None)).await else {
        return page;
    };
    let in_phase = |word: &'static str| jobs.iter().filter(move |job| label(job.phase) == word);
    for word in ["stage_in", "ready", "running", "stage_out", "wait_user", "wait_infra", "parked", "done"] {
        page.add(STAGER_JOBS, &[("phase", word)], in_phase(word).count());
    }
    let inputs = in_phase("stage_in").flat_map(|job| &job.inputs).map(|one| one.bytes.saturating_sub(one.ready_bytes));
    page.add(STAGER_REMAINING_BYTES, &[("direction", "in")], inputs.sum::<u64>());
    let outputs =
        in_phase("stage_out").flat_map(|job| &job.outputs).map(|one| one.bytes.saturating_sub(one.done_bytes));
    page.add(STAGER_REMAINING_BYTES, &[("direction", "out")], outputs.sum::<u64>());
    page
}

fn label(phase: JobPhase) -> &'static str {
    match phase {
        JobPhase::New | JobPhase::Resolving | JobPhase::Admitted | JobPhase::Staging => "stage_in",
        JobPhase::Ready => "ready",
        JobPhase::Bound | JobPhase::Running => "running",
        JobPhase::Flushing | JobPhase::Sealed | JobPhase::Outgoing => "stage_out",
        JobPhase::WaitUser => "wait_user",
        JobPhase::WaitInfra => "wait_infra",
        JobPhase::Parked => "parked",
        JobPhase::Done | JobPhase::Closed | JobPhase::Cancelling => "done",
    }
}
