//! The functions of the C library that the simulation replaces. The linker prefers these to the library's own.
//!
//! Each has the contract of the function that it replaces, and calls that one on a thread outside the simulation.

use std::cell::UnsafeCell;
use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::mem::zeroed;
use std::slice::{from_raw_parts, from_raw_parts_mut};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};
use std::time::Duration;

use libc::{clockid_t, iovec, off_t, pthread_attr_t, pthread_t, timespec};

use crate::scheduler::{self, Event, ThreadId};
use crate::{disks, random};

/// A thread that yields sleeps this long, so that time passes while it spins.
const YIELD: Duration = Duration::from_micros(50);

/// Defines replacements. A body evaluates to `None` to have the real function called.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),* $(,)?) -> $result:ty $body:block)*) => {
        mod real {
            use super::*;
            $(pub unsafe fn $name($($argument: $type),*) -> $result {
                static FOUND: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
                // SAFETY: the C library has a function of this name and type, whose contract the caller keeps.
                unsafe {
                    if FOUND.load(Relaxed).is_null() {
                        let name = concat!(stringify!($name), "\0");
                        FOUND.store(libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast()), Relaxed);
                    }
                    type Function = unsafe extern "C" fn($($type),*) -> $result;
                    std::mem::transmute::<*mut c_void, Function>(FOUND.load(Relaxed))($($argument),*)
                }
            })*
        }

        $(#[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: a body uses its pointers only as the real function would, whose contract the caller keeps.
            unsafe { scheduler::is_simulated().then(|| $body).flatten().unwrap_or_else(|| real::$name($($argument),*)) }
        })*
    };
}

replace! {
    // Linux passes variadic integers like other arguments.
    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
        let outcome = match number {
            libc::SYS_futex => match b as c_int & libc::FUTEX_CMD_MASK {
                libc::FUTEX_WAKE => Ok(scheduler::wake(Event::Futex(a), c as u32 as usize)),
                _ if *(a as *const u32) != c as u32 => Err(libc::EAGAIN),
                operation => futex_wait(a, operation, (d as *const timespec).as_ref()),
            },
            // Drives then use their threads.
            libc::SYS_io_uring_setup => Err(libc::ENOSYS),
            _ => return None,
        };
        Some(returned(outcome) as c_long)
    }

    fn pthread_create(handle: *mut pthread_t, how: *const pthread_attr_t, main: Main, argument: *mut c_void) -> c_int {
        let thread = scheduler::add_thread();
        let start = Box::into_raw(Box::new(Start { thread, main, argument }));
        assert_eq!(real::pthread_create(handle, how, run_thread, start.cast()), 0, "cannot start a thread");
        scheduler::set_handle(thread.0, *handle);
        Some(0)
    }

    fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
        scheduler::join(handle);
        None
    }

    fn sched_yield() -> c_int {
        scheduler::sleep(YIELD);
        Some(0)
    }

    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
        scheduler::wait(None, scheduler::after(duration(&*time)));
        Some(0)
    }

    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int {
        assert_eq!(flags, 0, "only relative sleeps are simulated");
        Some(nanosleep(time, left))
    }

    fn clock_gettime(clock: clockid_t, to: *mut timespec) -> c_int {
        let time = scheduler::look_at_clock(matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE));
        to.write(timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos().into() });
        Some(0)
    }

    fn getrandom(to: *mut u8, len: usize, flags: c_uint) -> isize {
        (len > 0).then(|| random::fill(zeroed_slice(to, len), random::any())).map(|()| len as isize)
    }

    // The files of a killed process stay open, so its locks would never end.
    fn flock(fd: c_int, operation: c_int) -> c_int {
        Some(0)
    }

    fn posix_fallocate(fd: c_int, at: off_t, len: off_t) -> c_int {
        disks::add_drive(inode(fd));
        Some(libc::ftruncate(fd, at + len))
    }

    fn pread64(fd: c_int, to: *mut u8, len: usize, at: off_t) -> isize {
        disks::read(inode(fd), at as usize, zeroed_slice(to, len)).map(returned)
    }

    fn pwrite64(fd: c_int, from: *const u8, len: usize, at: off_t) -> isize {
        disks::write(inode(fd), at as usize, &[from_raw_parts(from, len)]).map(returned)
    }

    fn pwritev(fd: c_int, parts: *const iovec, count: c_int, at: off_t) -> isize {
        let bytes = |part: &iovec| from_raw_parts(part.iov_base.cast::<u8>(), part.iov_len);
        let parts: Vec<&[u8]> = from_raw_parts(parts, count as usize).iter().map(bytes).collect();
        disks::write(inode(fd), at as usize, &parts).map(returned)
    }

    fn fsync(fd: c_int) -> c_int {
        Some(returned(disks::flush(inode(fd)).map(|()| 0)) as c_int)
    }

    fn fdatasync(fd: c_int) -> c_int {
        Some(fsync(fd))
    }

    fn statvfs(path: *const c_char, to: *mut libc::statvfs) -> c_int {
        let mut found: libc::statvfs = zeroed();
        (found.f_frsize, found.f_blocks) = (1 << 20, 1 << 20);
        found.f_bavail = if disks::is_full(CStr::from_ptr(path).to_bytes()) { 0 } else { found.f_blocks };
        to.write(found);
        Some(0)
    }
}

/// A caller's buffer, which need not be initialized.
unsafe fn zeroed_slice<'a>(to: *mut u8, len: usize) -> &'a mut [u8] {
    // SAFETY: the caller may write `len` bytes there.
    unsafe {
        to.write_bytes(0, len);
        from_raw_parts_mut(to, len)
    }
}

fn duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn futex_wait(address: usize, operation: c_int, timeout: Option<&timespec>) -> Result<usize, c_int> {
    let left = match operation {
        libc::FUTEX_WAIT => timeout.map(duration),
        libc::FUTEX_WAIT_BITSET => timeout.map(|time| duration(time).saturating_sub(scheduler::shown(false))),
        _ => panic!("futex operation {operation} is not simulated"),
    };
    let until = left.and_then(scheduler::after);
    if scheduler::wait(Some(Event::Futex(address)), until) { Ok(0) } else { Err(libc::ETIMEDOUT) }
}

fn returned(outcome: Result<usize, c_int>) -> isize {
    outcome.map(usize::cast_signed).unwrap_or_else(|errno| {
        // SAFETY: every thread has this location.
        unsafe { *libc::__errno_location() = errno };
        -1
    })
}

fn inode(fd: c_int) -> u64 {
    // SAFETY: zeros are a valid `stat`, which is all that the call writes.
    unsafe {
        let mut found: libc::stat = zeroed();
        libc::fstat(fd, &mut found);
        found.st_ino
    }
}

type Main = extern "C" fn(*mut c_void) -> *mut c_void;

struct Start {
    thread: (ThreadId, &'static Semaphore),
    main: Main,
    argument: *mut c_void,
}

/// Its destructor ends a thread's last turn. That runs after those of Rust's thread-local values, which may wake threads.
static EXIT_KEY: LazyLock<libc::pthread_key_t> = LazyLock::new(|| {
    extern "C" fn leave(_: *mut c_void) {
        scheduler::leave();
    }
    let mut key = 0;
    // SAFETY: the call only writes the key.
    assert_eq!(unsafe { libc::pthread_key_create(&mut key, Some(leave)) }, 0);
    key
});

extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` has given up this box.
    let start = unsafe { Box::from_raw(start.cast::<Start>()) };
    scheduler::enter(start.thread);
    // SAFETY: the key exists, and its value is never read.
    unsafe { libc::pthread_setspecific(*EXIT_KEY, std::ptr::dangling()) };
    (start.main)(start.argument)
}

/// A real semaphore. Rust's own locks would wait in the simulation.
pub(crate) struct Semaphore(UnsafeCell<libc::sem_t>);

// SAFETY: semaphores are made for several threads.
unsafe impl Sync for Semaphore {}

impl Semaphore {
    pub fn leaked() -> &'static Self {
        // SAFETY: it is initialized at the address that it keeps.
        unsafe {
            let this = Box::leak(Box::new(Self(zeroed())));
            libc::sem_init(this.0.get(), 0, 0);
            this
        }
    }

    pub fn post(&self) {
        // SAFETY: it is initialized.
        unsafe { libc::sem_post(self.0.get()) };
    }

    pub fn wait(&self) {
        // SAFETY: it is initialized.
        while unsafe { libc::sem_wait(self.0.get()) } != 0 {}
    }
}

/// Keeps the real process on its `nth` processor, where threads hand over fastest. The process ends with its parent, and
/// with `SIGXCPU` after `limit_s` seconds of processor time, because a thread that never waits would stop the simulated
/// clock. So would one that waits outside the simulation: `SIGALRM` comes after four times as many real seconds.
pub fn confine(nth: usize, limit_s: u32) {
    // SAFETY: the calls get sets of the size that they are told, and change only this process.
    unsafe {
        let (mut allowed, mut chosen): (libc::cpu_set_t, libc::cpu_set_t) = zeroed();
        libc::sched_getaffinity(0, size_of_val(&allowed), &mut allowed);
        let all = (0..libc::CPU_SETSIZE as usize).filter(|cpu| libc::CPU_ISSET(*cpu, &allowed));
        libc::CPU_SET(all.cycle().nth(nth).unwrap_or(0), &mut chosen);
        libc::sched_setaffinity(0, size_of_val(&chosen), &chosen);
        // A woken thread then does not preempt the one that is about to wait.
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &zeroed());
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        libc::setrlimit(libc::RLIMIT_CPU, &libc::rlimit { rlim_cur: limit_s.into(), rlim_max: (limit_s + 1).into() });
        libc::alarm(4 * limit_s);
    }
}

/// Ends the real process without running any destructor.
pub fn exit(code: i32) -> ! {
    // SAFETY: it has no preconditions.
    unsafe { libc::_exit(code) }
}
