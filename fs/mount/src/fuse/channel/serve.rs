//! The thread that serves a channel.
//!
//! It runs a read until that would wait, and leaves the rest to the runtime. Such a read and the small ones that are
//! already submitted behind it are a *burst*: they share one task and one timer, and the client sends them in batches.
//! It runs writes to their end, one after the other, so that a file grows without holes and a full write buffer holds
//! the application back.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use forebay_channel::RING_ENTRIES;
use forebay_channel::daemon::Received;
use forebay_channel::entry::{CHAINED, MORE, Operation, Outcome, Request};
use forebay_channel::sys::Deadline;
use forebay_fuse::abi::{NodeId, Opcode};
use forebay_types::InodeId;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use nix::libc::{EINVAL, EIO, ENOTCONN, ETIMEDOUT};

use super::pieces::{CHANNEL_BYTES, PIECE_BYTES, Permit};
use super::{Channel, Refusal};
use crate::accounting::{DataPath, Work};
use crate::fuse::convert;
use crate::io_limit::LIMITS;

/// How often an idle thread checks that its application still exists.
const CHECK_INTERVAL_MS: u32 = 1000;
/// Checks without a request after which a channel of the preload library is closed.
const IDLE_CHECKS: u32 = 60;
/// A read counts as at least this large, and from this size on it takes longer than a wake-up.
const SMALL_READ_BYTES: u32 = CHANNEL_BYTES / RING_ENTRIES;
/// The most reads in a burst, so that a deep queue still uses several workers.
const BURST_READS: usize = 64;

/// Starts the thread. A `persistent` channel is not closed for being idle.
pub(super) fn start(channel: Channel, persistent: bool) -> std::io::Result<()> {
    let server = Server { channel: Arc::new(channel), is_chain_intact: false, unreported: None, burst: Vec::new() };
    server.channel.channels.gate.add(&server.channel);
    let run = move || {
        forebay_fuse::transport::unpin();
        server.run(persistent);
    };
    std::thread::Builder::new().name("channel".into()).spawn(run).map(drop)
}

struct Server {
    channel: Arc<Channel>,
    /// Whether the last write was done in full.
    is_chain_intact: bool,
    /// A file that has been written since the kernel last heard of its size, and the end of those writes if all of them
    /// were done in full.
    unreported: Option<(InodeId, Option<u64>)>,
    /// The reads that are being collected. They must be started before this thread waits for anything.
    burst: Vec<PendingRead>,
}

impl Server {
    fn run(mut self, persistent: bool) {
        let channel = self.channel.clone();
        let (endpoint, uid, _within) = (&channel.endpoint, channel.uid, channel.channels.runtime.enter());
        let (mut check_at, mut idle_checks) = (Deadline::after_ms(CHECK_INTERVAL_MS), 0);
        loop {
            let received = endpoint.receive();
            if !matches!(&received, Received::Entry(_, Ok(request)) if is_small_read(request)) {
                self.start_burst();
            }
            match received {
                Received::Entry(tag, request) => {
                    idle_checks = 0;
                    if let Ok(request) = &request
                        && LIMITS.may_apply((channel.pid, uid))
                    {
                        self.start_burst();
                        endpoint.notify();
                        channel
                            .channels
                            .runtime
                            .block_on(LIMITS.wait((channel.pid, uid), convert::inode(NodeId(request.inode))));
                    }
                    match request {
                        Ok(request) if request.operation == Operation::Write => self.write(tag, request),
                        Ok(_) if channel.channels.gate.is_paused() => endpoint.complete(tag, Outcome::Refused),
                        Ok(request) => self.read(tag, request),
                        Err(problem) => {
                            channel.channels.note(Refusal::Malformed { uid, problem });
                            self.is_chain_intact = false;
                            endpoint.complete(tag, Outcome::Failed(EINVAL));
                        }
                    }
                }
                Received::Empty if check_at.has_passed() => {
                    self.report_size();
                    (check_at, idle_checks) = (Deadline::after_ms(CHECK_INTERVAL_MS), idle_checks.min(IDLE_CHECKS) + 1);
                    if endpoint.is_abandoned() || (!persistent && idle_checks > IDLE_CHECKS && endpoint.close_if_idle())
                    {
                        break;
                    }
                }
                Received::Empty => {
                    endpoint.notify();
                    endpoint.sleep(check_at);
                }
                Received::Overrun => break channel.channels.note(Refusal::Overrun { uid }),
                Received::Closed => break,
            }
        }
        self.report_size();
    }

    fn write(&mut self, tag: u64, request: Request) {
        let (channel, ino) = (self.channel.clone(), convert::inode(NodeId(request.inode)));
        channel.endpoint.notify();
        if self.unreported.is_some_and(|(written, _)| written != ino) {
            self.report_size();
        }
        let (mut outcome, admitted) = (Outcome::Refused, channel.channels.gate.begin_write());
        if (self.is_chain_intact || request.flags & CHAINED == 0) && admitted.is_some() && !channel.channels.is_closed()
        {
            let began = Instant::now();
            outcome = channel.channels.runtime.block_on(channel.write(request));
            if channel.channels.is_closed() {
                // The final flush may have missed this write.
                outcome = Outcome::Failed(ENOTCONN);
            }
            channel.account(Work::Write, outcome, began.elapsed());
        }
        self.is_chain_intact = outcome == Outcome::Done(request.len);
        if outcome != Outcome::Refused {
            let before = self.unreported.map_or(Some(0), |(_, end)| end).filter(|_| self.is_chain_intact);
            self.unreported = Some((ino, before.map(|end| end.max(request.offset + u64::from(request.len)))));
        }
        // The application's call returns after the last piece of its chain, or after one that breaks the chain.
        if !self.is_chain_intact || request.flags & MORE == 0 {
            self.report_size();
        }
        channel.endpoint.complete(tag, outcome);
        channel.endpoint.notify();
    }

    fn report_size(&mut self) {
        if let Some((ino, end)) = self.unreported.take() {
            let channels = &self.channel.channels;
            let written_end = || end.filter(|end| channels.ops.open_files.reaches(ino, *end));
            channels.runtime.block_on(channels.ops.kernel.report_bypassed_write(ino, written_end));
        }
    }

    fn start_burst(&mut self) {
        if !self.burst.is_empty() {
            let reads = self.burst.drain(..).collect();
            self.channel.channels.runtime.spawn(self.channel.clone().finish(reads));
        }
    }

    fn read(&mut self, tag: u64, request: Request) {
        let channel = self.channel.clone();
        let cost = request.len.clamp(SMALL_READ_BYTES, PIECE_BYTES);
        let permit = channel.read_budget.try_take(cost).unwrap_or_else(|| {
            self.start_burst();
            channel.endpoint.notify();
            channel.channels.runtime.block_on(channel.read_budget.take(cost))
        });
        let mut work = Box::pin(async move { channel.read(request).await });
        let begin = || work.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        // If it waits, its burst follows.
        if self.burst.is_empty()
            && let Poll::Ready(outcome) = self.channel.channels.ops.fs.plug().around(begin, Poll::is_pending)
        {
            // A read that does not wait is too short to be worth timing.
            self.channel.account(Work::Read, outcome, Duration::ZERO);
            self.channel.endpoint.complete(tag, outcome);
            if request.len >= SMALL_READ_BYTES {
                self.channel.endpoint.notify();
            }
            return;
        }
        let completion = Completion { channel: self.channel.clone(), tag, outcome: Outcome::Failed(EIO) };
        self.burst.push(PendingRead { work, completion, began: Instant::now(), _permit: permit });
        if self.burst.len() == BURST_READS || !is_small_read(&request) {
            self.start_burst();
        }
    }
}

fn is_small_read(request: &Request) -> bool {
    request.operation != Operation::Write && request.len < SMALL_READ_BYTES
}

impl Channel {
    /// Runs a burst. Each read completes as soon as it ends.
    async fn finish(self: Arc<Self>, mut reads: FuturesUnordered<PendingRead>) {
        {
            let (mut all, mut plug) = (pin!(reads.by_ref().count()), Some(self.channels.ops.fs.plug()));
            let all = poll_fn(|task| match plug.take() {
                Some(plug) => plug.around(|| all.as_mut().poll(task), |_| false),
                None => all.as_mut().poll(task),
            });
            self.until_deadline(all).await;
        }
        for late in &mut reads {
            // The work cannot tell of its own timeout.
            late.completion.outcome = self.noted(Opcode::Read, Outcome::Failed(ETIMEDOUT)).await;
        }
    }

    /// Counts a request for the application's job. A refused one is counted when it returns through the kernel.
    fn account(&self, work: fn(u64) -> Work, outcome: Outcome, time: Duration) {
        let Outcome::Done(bytes) = outcome else { return };
        LIMITS.charge((self.pid, self.uid), bytes.into());
        if let Some(accounting) = self.channels.traffic.accounting.get() {
            accounting.count((self.pid, self.uid), DataPath::Channel, work(bytes.into()), time);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.channel.endpoint.close();
        self.channel.endpoint.notify();
    }
}

/// A read that has to wait. Its work is dropped first, even in a task that never runs, because a connection may receive into
/// the channel until then.
struct PendingRead {
    work: BoxFuture<'static, Outcome>,
    completion: Completion,
    began: Instant,
    _permit: Permit,
}

impl Future for PendingRead {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<()> {
        let outcome = ready!(self.work.as_mut().poll(task));
        self.completion.channel.account(Work::Read, outcome, self.began.elapsed());
        self.completion.outcome = outcome;
        Poll::Ready(())
    }
}

/// Completes a request on drop, so that a task that panics leaves no application waiting.
struct Completion {
    channel: Arc<Channel>,
    tag: u64,
    outcome: Outcome,
}

impl Drop for Completion {
    fn drop(&mut self) {
        self.channel.endpoint.complete(self.tag, self.outcome);
        self.channel.endpoint.notify();
    }
}
