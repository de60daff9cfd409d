//! Gives threads their turns, and keeps the time.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use crate::c_library::Semaphore;
use crate::{lock, network, random};

/// The time that a look at the clock takes, so that no two see the same.
const LOOK_NS: u64 = 200;
/// The wall clock at the start. It is after any real date, so files of the real machine always look old.
const WALL_START_S: i64 = 3_000_000_000;
const UPTIME_START: Duration = Duration::from_secs(1_000_000);
/// The longest that a woken thread waits for a processor.
const PREEMPTED_US: usize = 20_000;

static NOW_NS: AtomicU64 = AtomicU64::new(0);
static SCHEDULER: LazyLock<Mutex<Scheduler>> = LazyLock::new(Mutex::default);

thread_local! {
    static CURRENT: Cell<Option<ThreadId>> = const { Cell::new(None) };
    /// The machine whose clocks this thread reads in place of its own.
    static BORROWED: Cell<Option<Machine>> = const { Cell::new(None) };
}

pub(crate) type ThreadId = usize;

/// A machine, by number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Machine(pub usize);

/// A thread and all that it starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Process(usize);

/// What a thread can wait for, beside a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Futex(usize),
    Exit(ThreadId),
}

struct Thread {
    turn: &'static Semaphore,
    process: Process,
    event: Option<Event>,
    until: Option<Duration>,
    has_timed_out: bool,
    has_ended: bool,
}

struct ProcessState {
    machine: Machine,
    /// Pauses that have not ended. A kill is one that never does.
    pauses: usize,
    /// Threads that would run if it were not paused.
    held: Vec<ThreadId>,
}

/// How a machine's clocks differ from the simulated time.
#[derive(Clone, Copy, Default)]
struct Clock {
    /// Only the wall clock takes steps.
    step_s: i64,
    /// The seconds that they have gained per second `since` that time, when they were `gained_ns` ahead.
    drift: f64,
    since: Duration,
    gained_ns: i64,
}

impl Clock {
    fn current() -> Self {
        let machine = BORROWED.get().unwrap_or_else(Machine::current);
        lock(&SCHEDULER).clocks[machine.0]
    }

    fn ahead_ns(self) -> i64 {
        self.gained_ns + ((now() - self.since).as_nanos() as f64 * self.drift) as i64
    }
}

#[derive(Default)]
struct Scheduler {
    threads: Vec<Thread>,
    processes: Vec<ProcessState>,
    clocks: Vec<Clock>,
    ready: Vec<ThreadId>,
    timers: BTreeSet<(Duration, ThreadId)>,
    waiters: BTreeSet<(Event, ThreadId)>,
    handles: BTreeMap<libc::pthread_t, ThreadId>,
    preempts_one_in: Option<usize>,
}

impl Scheduler {
    fn add_thread(&mut self, process: Process) -> ThreadId {
        let turn = Semaphore::leaked();
        self.threads.push(Thread { turn, process, event: None, until: None, has_timed_out: false, has_ended: false });
        self.threads.len() - 1
    }

    fn add_process(&mut self, machine: Machine) -> Process {
        self.processes.push(ProcessState { machine, pauses: 0, held: Vec::new() });
        Process(self.processes.len() - 1)
    }

    fn set_wait(&mut self, id: ThreadId, event: Option<Event>, until: Option<Duration>) {
        let thread = &mut self.threads[id];
        if let Some(old) = std::mem::replace(&mut thread.event, event) {
            self.waiters.remove(&(old, id));
        }
        if let Some(old) = std::mem::replace(&mut thread.until, until) {
            self.timers.remove(&(old, id));
        }
        self.waiters.extend(event.map(|event| (event, id)));
        self.timers.extend(until.map(|until| (until, id)));
    }

    fn next(&mut self) -> ThreadId {
        loop {
            while let Some(&(at, id)) = self.timers.first().filter(|(at, _)| self.ready.is_empty() || *at <= now()) {
                NOW_NS.fetch_max(at.as_nanos() as u64, Relaxed);
                self.set_wait(id, None, None);
                self.ready.push(id);
            }
            assert!(!self.ready.is_empty(), "all threads wait for ever");
            let id = self.ready.swap_remove(random::below(self.ready.len()));
            match &mut self.processes[self.threads[id].process.0] {
                ProcessState { pauses: 0, .. } => return id,
                paused => paused.held.push(id),
            }
        }
    }
}

pub(crate) fn start(machines: usize) {
    let mut scheduler = lock(&SCHEDULER);
    scheduler.clocks = vec![Clock::default(); machines];
    let process = scheduler.add_process(Machine(0));
    CURRENT.set(Some(scheduler.add_thread(process)));
}

/// The simulated time since the start.
pub fn now() -> Duration {
    Duration::from_nanos(NOW_NS.load(Relaxed))
}

/// Delays one in so many wake-ups by some milliseconds, as a busy machine does.
pub fn set_preemption(one_in: Option<usize>) {
    lock(&SCHEDULER).preempts_one_in = one_in;
}

/// What a clock of the calling thread's machine shows.
pub(crate) fn shown(is_wall: bool) -> Duration {
    let clock = Clock::current();
    let origin = if is_wall { Duration::from_secs((WALL_START_S + clock.step_s) as u64) } else { UPTIME_START };
    origin + Duration::from_nanos(NOW_NS.load(Relaxed).saturating_add_signed(clock.ahead_ns()))
}

/// The simulated time at which that machine's clocks will have advanced by so much, if ever.
pub(crate) fn after(time: Duration) -> Option<Duration> {
    now().checked_add(Duration::try_from_secs_f64(time.as_secs_f64() / (1.0 + Clock::current().drift)).ok()?)
}

pub(crate) fn look_at_clock(is_wall: bool) -> Duration {
    NOW_NS.fetch_add(LOOK_NS, Relaxed);
    shown(is_wall)
}

pub(crate) fn is_simulated() -> bool {
    CURRENT.get().is_some()
}

pub(crate) fn current() -> ThreadId {
    CURRENT.get().expect("the simulation has started")
}

/// Lets other threads run until the event or the time. Returns whether the event has come.
pub(crate) fn wait(event: Option<Event>, until: Option<Duration>) -> bool {
    let (me, mut scheduler) = (current(), lock(&SCHEDULER));
    scheduler.threads[me].has_timed_out = true;
    scheduler.set_wait(me, event, until);
    let next = scheduler.next();
    let (mine, theirs) = (scheduler.threads[me].turn, scheduler.threads[next].turn);
    drop(scheduler);
    if next != me {
        theirs.post();
        mine.wait();
    }
    !lock(&SCHEDULER).threads[me].has_timed_out
}

pub(crate) fn sleep(time: Duration) {
    wait(None, now().checked_add(time));
}

/// Wakes up to `most` threads, and returns their number.
pub(crate) fn wake(event: Event, most: usize) -> usize {
    let mut scheduler = lock(&SCHEDULER);
    for woken in 0..most {
        let Some(&(_, id)) = scheduler.waiters.range((event, 0)..=(event, usize::MAX)).next() else { return woken };
        let delay_us =
            if scheduler.preempts_one_in.is_some_and(random::one_in) { random::below(PREEMPTED_US) } else { 0 };
        scheduler.threads[id].has_timed_out = false;
        scheduler.set_wait(id, None, Some(now() + Duration::from_micros(delay_us as u64)));
    }
    most
}

/// Ends a thread's sleep at the latest `at` that time.
pub(crate) fn shorten_sleep(id: ThreadId, at: Duration) {
    let mut scheduler = lock(&SCHEDULER);
    if scheduler.threads[id].until.is_some_and(|until| until > at) {
        scheduler.set_wait(id, None, Some(at));
    }
}

/// Adds a thread to the calling one's process. The new thread must first call [`enter`] with the result.
pub(crate) fn add_thread() -> (ThreadId, &'static Semaphore) {
    let (process, mut scheduler) = (Process::current(), lock(&SCHEDULER));
    let id = scheduler.add_thread(process);
    scheduler.ready.push(id);
    (id, scheduler.threads[id].turn)
}

pub(crate) fn set_handle(id: ThreadId, handle: libc::pthread_t) {
    lock(&SCHEDULER).handles.insert(handle, id);
}

pub(crate) fn enter((id, turn): (ThreadId, &Semaphore)) {
    turn.wait();
    CURRENT.set(Some(id));
}

/// Ends the calling thread's last turn.
pub(crate) fn leave() {
    wake(Event::Exit(current()), usize::MAX);
    let mut scheduler = lock(&SCHEDULER);
    scheduler.threads[current()].has_ended = true;
    let next = scheduler.next();
    let turn = scheduler.threads[next].turn;
    drop(scheduler);
    CURRENT.set(None);
    turn.post();
}

pub(crate) fn join(handle: libc::pthread_t) {
    let id = lock(&SCHEDULER).handles[&handle];
    if !lock(&SCHEDULER).threads[id].has_ended {
        wait(Some(Event::Exit(id)), None);
    }
}

impl Machine {
    /// The machine of the calling thread.
    pub fn current() -> Self {
        let process = Process::current();
        lock(&SCHEDULER).processes[process.0].machine
    }

    /// Starts a process.
    pub fn spawn(self, main: impl FnOnce() + Send + 'static) -> Process {
        // A process's first thread has a larger stack than those that it starts.
        std::thread::Builder::new().stack_size(64 << 20).spawn(main).expect("a thread can start");
        let mut scheduler = lock(&SCHEDULER);
        let process = scheduler.add_process(self);
        scheduler.threads.last_mut().expect("it was just added").process = process;
        process
    }

    /// Moves its wall clock.
    pub fn step_clock(self, secs: i64) {
        lock(&SCHEDULER).clocks[self.0].step_s += secs;
    }

    /// From now on its clocks gain this many seconds per second, which must be above -1.
    pub fn set_drift(self, drift: f64) {
        let clock = &mut lock(&SCHEDULER).clocks[self.0];
        *clock = Clock { drift, since: now(), gained_ns: clock.ahead_ns(), ..*clock };
    }

    /// Runs work that does not wait, and that reads this machine's clocks.
    pub fn with_clock<T>(self, work: impl FnOnce() -> T) -> T {
        let before = BORROWED.replace(Some(self));
        let result = work();
        BORROWED.set(before);
        result
    }
}

impl Process {
    pub(crate) fn current() -> Self {
        lock(&SCHEDULER).threads[current()].process
    }

    /// Like `SIGSTOP`: its clocks go on, and its machine still accepts connections and data for it.
    pub fn pause(self) {
        lock(&SCHEDULER).processes[self.0].pauses += 1;
    }

    /// Ends one pause.
    pub fn resume(self) {
        let Scheduler { processes, ready, .. } = &mut *lock(&SCHEDULER);
        processes[self.0].pauses -= 1;
        ready.append(&mut processes[self.0].held);
    }

    /// Like `SIGKILL`: no destructor runs, and its sockets close.
    pub fn kill(self) {
        self.pause();
        network::close_all(self);
    }
}
