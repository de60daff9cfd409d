//! Runs many short futures in one task.
//!
//! A future is polled first on the thread that has made it, already with its final waker. So no other thread is woken,
//! and it is not polled again, before the event that it waits for.
#![allow(unsafe_code, reason = "a job's state already gives its future to one thread")]

use std::cell::UnsafeCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::AcqRel;
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// A thread is polling the job, or has yet to [start](NewJob::start) it.
const HELD: u8 = 1;
/// The job is in the runner's queue, or goes there when it is no longer held.
const WOKEN: u8 = 2;

/// A handle of the task, which ends after this and its jobs.
pub(super) struct Runner(mpsc::UnboundedSender<Arc<Job>>);

/// A future and its waker. Only the clones of that keep it alive.
struct Job {
    state: AtomicU8,
    /// Only the thread that has set [`HELD`] uses it.
    work: UnsafeCell<Option<BoxFuture<'static, ()>>>,
    queue: mpsc::UnboundedSender<Arc<Job>>,
}

// SAFETY: one thread at a time uses `work`, which is `Send`, and the changes of `state` order those uses.
unsafe impl Sync for Job {}

/// A job that has no future yet. It remembers being woken.
pub(super) struct NewJob(Arc<Job>);

impl Runner {
    pub fn start(runtime: &Handle) -> Self {
        let (queue, mut woken) = mpsc::unbounded_channel::<Arc<Job>>();
        runtime.spawn(async move {
            while let Some(job) = woken.recv().await {
                job.poll();
            }
        });
        Self(queue)
    }

    pub fn job(&self) -> NewJob {
        NewJob(Arc::new(Job { state: AtomicU8::new(HELD), work: UnsafeCell::default(), queue: self.0.clone() }))
    }
}

impl NewJob {
    pub fn waker(&self) -> Waker {
        self.0.clone().into()
    }

    /// Takes over a future that has been polled with this job's waker.
    pub fn start(self, work: BoxFuture<'static, ()>) {
        // SAFETY: the job has been held since it was made, so it has never been queued.
        unsafe { *self.0.work.get() = Some(work) };
        self.0.release();
    }
}

impl Job {
    /// A job that has ended stays held, so it is never queued again.
    fn poll(self: Arc<Self>) {
        self.state.swap(HELD, AcqRel);
        // SAFETY: a job is queued once each time that it is both released and woken, and it is now held again.
        let (waker, work) = (Waker::from(self.clone()), unsafe { &mut *self.work.get() });
        // As with a task, a panic ends only this future, also if it is in a destructor.
        let polled = catch_unwind(AssertUnwindSafe(|| {
            let mut future = work.take()?;
            (future.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Pending).then_some(future)
        }));
        if let Ok(Some(future)) = polled {
            *work = Some(future);
            self.release();
        }
    }

    fn release(self: &Arc<Self>) {
        if self.state.fetch_and(!HELD, AcqRel) & WOKEN != 0 {
            self.enqueue();
        }
    }

    fn enqueue(self: &Arc<Self>) {
        // This fails only when the runtime ends.
        let _ = self.queue.send(self.clone());
    }
}

impl Wake for Job {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, AcqRel) == 0 {
            self.enqueue();
        }
    }
}
