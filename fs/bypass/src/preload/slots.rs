//! The process's channels: one per thread and mount, attached on first use.
//!
//! A library without `std` has no thread-local storage, so threads find their slots in a table by `pthread_self`. The
//! slot of an ended thread passes to another. The table is zeroed in a forked child, which inherits no channel.

use core::cell::UnsafeCell;
use core::mem::MaybeUninit;
use core::ops::{Deref, DerefMut};
use core::ptr::null_mut;
use core::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use core::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32, AtomicUsize};

use forebay_channel::control::{Binding, ChannelId};
use forebay_channel::sys::{Errno, Mapping, Status};

use super::large_read::BoundFile;
use crate::connection::Connection;
use crate::glibc;

/// A transfer is cut into pieces of this size.
pub const PIECE_BYTES: usize = 1 << 20;
/// Pieces that fit a channel's data area.
pub const PIECES: u32 = 4;
/// The most channels of one process.
const SLOTS: usize = 64;

/// Tells files of one device apart, also if the device number has passed to another mount.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FileIdentity(u64, u64, i64, u32);

impl FileIdentity {
    pub fn of(status: &Status) -> Self {
        Self(status.inode, status.size, status.changed_secs, status.changed_nanos)
    }
}

/// What a thread keeps for one mount.
#[derive(Default)]
pub struct State {
    pub connection: Option<Connection>,
    /// Whether the connection leads to a dataset mount.
    pub is_dataset: bool,
    /// The frozen file that lies whole at the start of the data area.
    pub fetched: Option<FileIdentity>,
    /// Reads that the daemon has refused in a row.
    pub refusals: u32,
    /// The file of the last large or direct read.
    pub bound: Option<BoundFile>,
    /// Large reads in a row whose data the kernel had cached.
    pub cached_reads: u32,
}

impl State {
    /// Binds an open file to this thread's channel. If the daemon serves none, attaches one if the file `is_wanted`.
    pub fn bind(&mut self, fd: i32, is_wanted: impl FnOnce(&Binding) -> bool) -> Result<Binding, Errno> {
        let mut binding = self.connection.as_ref().map_or(ChannelId::NONE, |connection| connection.id).bind(fd)?;
        if !binding.attached {
            *self = Self::default();
            if is_wanted(&binding) {
                binding = self.connection.insert(Connection::attach(fd, PIECE_BYTES * PIECES as usize)?).id.bind(fd)?;
            }
        }
        self.is_dataset = binding.dataset;
        Ok(binding)
    }
}

/// All zeros is a valid, unowned slot.
#[repr(align(128))]
struct Slot {
    is_busy: AtomicBool,
    /// The owner, or 0. `state` is initialised while there is one. This and `device` change only while the slot is busy.
    thread: AtomicUsize,
    device: AtomicU32,
    state: UnsafeCell<MaybeUninit<State>>,
}

type Table = [Slot; SLOTS];

fn table() -> Option<&'static Table> {
    static TABLE: AtomicPtr<Table> = AtomicPtr::new(null_mut());
    if TABLE.load(Acquire).is_null() {
        let mapping = Mapping::wiped_on_fork(size_of::<Table>()).ok()?;
        if TABLE.compare_exchange(null_mut(), mapping.start().as_ptr().cast(), AcqRel, Acquire).is_ok() {
            core::mem::forget(mapping);
        }
    }
    // SAFETY: the mapping is never unmapped, and it starts as zeros, which are valid slots.
    unsafe { TABLE.load(Acquire).as_ref() }
}

/// Exclusive use of a slot.
pub struct Claim(&'static Slot);

impl Claim {
    /// Claims this thread's slot for the mount with this device number. Returns `None` if a signal handler has
    /// interrupted a call that uses the slot, or if all slots are busy.
    pub fn new(device: u32) -> Option<Self> {
        let (table, thread) = (table()?, glibc::pthread_self());
        let lock = |slot: &&Slot| !slot.is_busy.swap(true, Acquire);
        let has_device = |slot: &&Slot| slot.device.load(Relaxed) == device;
        let slot = match table.iter().filter(has_device).find(|slot| slot.thread.load(Relaxed) == thread) {
            Some(own) => Some(own).filter(lock)?,
            None => {
                let unowned = table.iter().filter(|slot| slot.thread.load(Relaxed) == 0);
                unowned.chain(table.iter().filter(has_device)).chain(table).find(lock)?
            }
        };
        if slot.thread.swap(thread, Relaxed) == 0 {
            // SAFETY: this thread has made the slot busy, so no other uses the state.
            unsafe { slot.state.get().write(MaybeUninit::new(State::default())) };
        }
        let mut claim = Self(slot);
        let is_closed = claim.connection.as_ref().is_some_and(|connection| connection.ring.is_closed());
        if slot.device.swap(device, Relaxed) != device || is_closed {
            *claim = State::default();
        }
        Some(claim)
    }
}

impl Deref for Claim {
    type Target = State;

    fn deref(&self) -> &State {
        // SAFETY: the slot is busy on behalf of this claim, and has an owner.
        unsafe { (*self.0.state.get()).assume_init_ref() }
    }
}

impl DerefMut for Claim {
    fn deref_mut(&mut self) -> &mut State {
        // SAFETY: as in `deref`.
        unsafe { (*self.0.state.get()).assume_init_mut() }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.connection.is_none() {
            self.0.thread.store(0, Relaxed);
        }
        self.0.is_busy.store(false, Release);
    }
}
