//! The requests whose reply waits for a job: `forebay job wait` and `forebay job out`.

use std::time::Duration;

use forebay_control::reached::reached;
use forebay_control::stager::{GOES_ON, OutRequest, OutputStatus, StagerReply, WaitFor};
use tokio::time::{Instant, sleep, timeout_at};

use super::{refused, to_reply};
use crate::daemon::{Caller, Handle, LoopReply, LoopRequest};

/// Maximum time for which one call may wait.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// A call pauses for this many times as long as the loop took to answer it, within these limits. A busy stager changes
/// some record all the time, and must not spend itself on those who wait.
const PAUSE: (u32, Duration, Duration) = (10, Duration::from_millis(20), Duration::from_secs(1));

/// Asks the loop again after each change, until a reply is final or the time is up. Returns the last reply.
async fn until(
    handle: &Handle,
    caller: Caller,
    limit: Duration,
    question: impl Fn() -> LoopRequest,
    is_final: impl Fn(&LoopReply) -> bool,
) -> Option<LoopReply> {
    let (deadline, mut changes) = (Instant::now() + limit.min(WAIT_MAX), handle.changes());
    loop {
        changes.mark_unchanged();
        let asked = Instant::now();
        let reply = handle.ask(caller, question()).await?;
        let pause = (asked.elapsed() * PAUSE.0).clamp(PAUSE.1, PAUSE.2);
        let changed = async { tokio::join!(changes.changed(), sleep(pause)).0 };
        if is_final(&reply) || !matches!(timeout_at(deadline, changed).await, Ok(Ok(()))) {
            return Some(reply);
        }
    }
}

pub(super) async fn job(
    handle: &Handle,
    caller: Caller,
    question: impl Fn() -> LoopRequest,
    goal: WaitFor,
    timeout_ms: u64,
) -> StagerReply {
    let is_final = |reply: &LoopReply| match reply {
        LoopReply::Jobs(jobs) => jobs.first().is_some_and(|status| reached(status, goal).is_some()),
        _ => true,
    };
    match until(handle, caller, Duration::from_millis(timeout_ms), question, is_final).await {
        Some(LoopReply::Jobs(jobs)) if jobs.is_empty() => {
            refused(7, "E-JOB-ACTIVE", "the array has tasks whose turn has not come; wait again")
        }
        reply => to_reply(reply, true),
    }
}

/// Repeats the request for as long as its caller is connected, which is what confirms the copy.
pub(super) async fn copy(handle: &Handle, caller: Caller, mut request: OutRequest) -> StagerReply {
    /// How long one round waits, after which a caller with a token asks again.
    const ROUND: Duration = Duration::from_secs(10);
    let (job, waits) = (request.job, request.wait);
    let deadline = Instant::now() + if request.token.is_empty() { WAIT_MAX } else { ROUND };
    // The token goes into the journal.
    request.token = match crate::perform::random_task() {
        _ if !request.token.is_empty() => blake3::hash(request.token.as_bytes()).to_hex()[..32].to_owned(),
        Ok(random) => random.to_string(),
        Err(problem) => return refused(8, &problem.code, problem.text),
    };
    let has_news = |reply: &LoopReply| match reply {
        LoopReply::Copy(_, Some(copy)) => copy.needs_caller || copy.is_over || (copy.is_cloned && !waits),
        _ => true,
    };
    while Instant::now() < deadline {
        let serial = match handle.ask(caller, LoopRequest::Out(request.clone())).await {
            Some(LoopReply::Copy(serial, _)) => serial,
            other => return to_reply(other, true),
        };
        match until(handle, caller, ROUND, || LoopRequest::Copy(job, serial), has_news).await {
            Some(LoopReply::Copy(_, Some(copy)))
                if !copy.needs_caller && (copy.is_over || (copy.is_cloned && !waits)) =>
            {
                // A delay is no failure: that copy is still delivered. A caller who does not wait gets the same reply
                // whether its copy is parked before this moment or after it.
                let problem = copy.output.problem.clone().filter(|_| copy.is_over && (waits || !copy.is_parked));
                return StagerReply::Output(OutputStatus { problem, ..copy.output });
            }
            Some(LoopReply::Copy(..)) => {}
            other => return to_reply(other, true),
        }
    }
    refused(7, GOES_ON, format!("the copy goes on; see: forebay job status {job}"))
}
