//! A deterministic executor in virtual time. One task runs at a time, in an order fixed by the seed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::panic::Location;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::{Either, select};

use crate::digest::Digest;

/// A group of tasks that are killed together: one run of a host or a client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct TaskGroup(u64);

impl TaskGroup {
    /// The simulator's own tasks, which are never killed.
    pub const WORLD: Self = Self(0);
}

type Work = Pin<Box<dyn Future<Output = ()>>>;

struct Task {
    life: TaskGroup,
    /// Where the task was spawned.
    by: &'static Location<'static>,
    /// The task's only waker, so that a repeated wait can be recognised.
    waker: Waker,
    /// `None` while the task is being polled.
    work: Option<Work>,
}

type Queue = Arc<Mutex<VecDeque<u64>>>;

/// Maximum polls at one instant and in total. Beyond them the run counts as livelocked.
const MAX_PER_INSTANT: u64 = 1_000_000;
const MAX_POLLS: u64 = 100_000_000;

struct WakeQueue {
    task: u64,
    ready: Queue,
}

fn lock(queue: &Queue) -> MutexGuard<'_, VecDeque<u64>> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Wake for WakeQueue {
    fn wake(self: Arc<Self>) {
        lock(&self.ready).push_back(self.task);
    }
}

/// The executor's tasks, timers and clock.
pub(super) struct Tasks {
    now: Cell<u64>,
    last: Cell<u64>,
    ready: Queue,
    all: RefCell<BTreeMap<u64, Task>>,
    timers: RefCell<BTreeMap<(u64, u64), Waker>>,
    paused: RefCell<BTreeMap<TaskGroup, u64>>,
    digest: Cell<Digest>,
    at_once: Cell<u64>,
    current: Cell<TaskGroup>,
    /// Total number of polls.
    pub count: Cell<u64>,
}

impl Tasks {
    pub fn new() -> Rc<Self> {
        Rc::new(Self {
            now: Cell::new(0),
            last: Cell::new(0),
            ready: Queue::default(),
            all: RefCell::default(),
            timers: RefCell::default(),
            paused: RefCell::default(),
            digest: Cell::new(Digest::new()),
            at_once: Cell::new(0),
            current: Cell::new(TaskGroup::WORLD),
            count: Cell::new(0),
        })
    }

    /// Nanoseconds since the start of the run.
    pub fn now(&self) -> u64 {
        self.now.get()
    }

    /// A digest of the order and times in which tasks ran.
    pub fn digest(&self) -> u64 {
        self.digest.get().value()
    }

    /// The group of the running task.
    pub fn current(&self) -> TaskGroup {
        self.current.get()
    }

    fn next(&self) -> u64 {
        self.last.set(self.last.get() + 1);
        self.last.get()
    }

    pub fn new_task_group(&self) -> TaskGroup {
        TaskGroup(self.next())
    }

    #[track_caller]
    pub fn spawn(&self, life: TaskGroup, work: impl Future<Output = ()> + 'static) {
        let task = self.next();
        let waker = Waker::from(Arc::new(WakeQueue { task, ready: self.ready.clone() }));
        self.all.borrow_mut().insert(task, Task { life, by: Location::caller(), waker, work: Some(Box::pin(work)) });
        lock(&self.ready).push_back(task);
    }

    /// Kills all tasks of a group.
    pub fn end(&self, life: TaskGroup) {
        let mut all = self.all.borrow_mut();
        let ended: Vec<u64> = all.iter().filter(|(_, task)| task.life == life).map(|(task, _)| *task).collect();
        let ended: Vec<Task> = ended.into_iter().filter_map(|task| all.remove(&task)).collect();
        // Dropping a task can wake or spawn others, so release the borrow first.
        drop(all);
        drop(ended);
    }

    /// Kills all tasks.
    pub fn clear(&self) {
        drop(std::mem::take(&mut *self.all.borrow_mut()));
        drop(std::mem::take(&mut *self.timers.borrow_mut()));
    }

    /// Pauses a group's tasks until the given time.
    pub fn pause(&self, life: TaskGroup, until: u64) {
        self.paused.borrow_mut().insert(life, until);
    }

    pub fn unpause(&self) {
        self.paused.borrow_mut().clear();
    }

    /// Runs tasks until `end`. On a livelock, returns a description of the spinning task.
    pub fn run_until(&self, end: u64) -> Result<(), String> {
        loop {
            let next = lock(&self.ready).pop_front();
            if let Some(task) = next {
                self.at_once.set(self.at_once.get() + 1);
                self.count.set(self.count.get() + 1);
                if self.at_once.get() > MAX_PER_INSTANT || self.count.get() > MAX_POLLS {
                    let by = self.all.borrow().get(&task).map(|task| task.by.to_string());
                    return Err(format!("{by:?} is livelocked at {}", self.now()));
                }
                self.go_on(task);
                continue;
            }
            let due = self.timers.borrow().keys().next().copied().filter(|(at, _)| *at <= end);
            let Some(due) = due else { break };
            if due.0 > self.now() {
                self.now.set(due.0);
                self.at_once.set(0);
            }
            let waker = self.timers.borrow_mut().remove(&due);
            waker.into_iter().for_each(Waker::wake);
        }
        self.now.set(end);
        Ok(())
    }

    fn go_on(&self, task: u64) {
        let (life, waker, mut work) = match self.all.borrow_mut().get_mut(&task) {
            Some(task) => (task.life, task.waker.clone(), task.work.take()),
            None => return,
        };
        let until = self.paused.borrow().get(&life).copied().unwrap_or(0);
        if until > self.now() {
            self.timers.borrow_mut().insert((until, self.next()), waker);
        } else if let Some(going) = &mut work {
            let mut digest = self.digest.get();
            digest.number(self.now());
            digest.number(task);
            self.digest.set(digest);
            self.current.set(life);
            let polled = going.as_mut().poll(&mut Context::from_waker(&waker));
            self.current.set(TaskGroup::WORLD);
            if polled.is_ready() {
                drop(work);
                self.all.borrow_mut().remove(&task);
                return;
            }
        }
        // The task may have killed its own group.
        if let Some(task) = self.all.borrow_mut().get_mut(&task) {
            task.work = work;
        }
    }

    pub fn sleep(self: &Rc<Self>, nanos: u64) -> Sleep {
        Sleep { tasks: self.clone(), until: self.now() + nanos, known: None }
    }

    /// Runs `work` with a timeout.
    pub async fn within<T>(self: &Rc<Self>, nanos: u64, work: impl Future<Output = T>) -> Option<T> {
        match select(pin!(work), self.sleep(nanos)).await {
            Either::Left((value, _)) => Some(value),
            Either::Right(_) => None,
        }
    }
}

/// A timer future.
pub(super) struct Sleep {
    tasks: Rc<Tasks>,
    until: u64,
    /// The waker that is registered for the deadline.
    known: Option<Waker>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.tasks.now() >= self.until {
            return Poll::Ready(());
        }
        if !self.known.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
            let number = self.tasks.next();
            self.tasks.timers.borrow_mut().insert((self.until, number), context.waker().clone());
            self.known = Some(context.waker().clone());
        }
        Poll::Pending
    }
}
