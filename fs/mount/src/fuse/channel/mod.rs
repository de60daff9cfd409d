//! The daemon's side of shared-memory channels, through which applications read and write without the kernel.
//!
//! An application attaches a channel and binds open files to it with ioctls, for which FUSE supplies its true uid. A
//! thread then serves the channel ([`serve`]) and carries out its requests ([`transfer`]). [`open_files`] decides which
//! requests may bypass the kernel's page cache. `docs/internals/channels.md` describes the protocol.

mod fill_policy;
mod frozen;
pub(super) mod open_files;
mod pause;
mod pieces;
mod refusal;
mod serve;
mod table;
mod transfer;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use forebay_channel::control::{Binding, ChannelId, Control, Message};
use forebay_channel::daemon::Endpoint;
use forebay_fuse::abi::{Caller, IoctlRequest};
use forebay_fuse::{Context, Errno};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::runtime::Handle as Runtime;

use crate::fuse::kernel::lock;
use crate::fuse::{Ops, convert};
use crate::{MountOptions, Traffic};
use fill_policy::FillPolicy;
pub use frozen::{FrozenFile, FrozenFiles};
use pieces::ReadBudget;
use refusal::Refusal;
use table::Table;

/// `FUSE_IOCTL_DIR`: the handle of the ioctl is that of a directory.
const IOCTL_ON_DIRECTORY: u32 = 1 << 4;

/// All channels of a mount and of its dataset mount.
pub struct Channels {
    ops: Arc<Ops>,
    traffic: Arc<Traffic>,
    runtime: Runtime,
    /// `None` on a hard mount.
    timeout: Option<Duration>,
    is_sync_mount: bool,
    has_passthrough: bool,
    fill_policy: Mutex<FillPolicy>,
    frozen: OnceLock<Arc<dyn FrozenFiles>>,
    table: Mutex<Table>,
    shared_read_budget: Arc<pieces::Memory>,
    last_refusal: Mutex<Option<Refusal>>,
    is_closed: AtomicBool,
    gate: pause::Gate,
}

/// An attached channel. It leaves the table when its thread and its last request have ended.
struct Channel {
    channels: Arc<Channels>,
    id: ChannelId,
    uid: u32,
    /// The process that attached it.
    pid: u32,
    endpoint: Endpoint,
    read_budget: ReadBudget,
}

impl Drop for Channel {
    fn drop(&mut self) {
        lock(&self.channels.table).remove(self.id);
    }
}

impl Channels {
    pub(super) fn new(ops: Arc<Ops>, traffic: Arc<Traffic>, options: &MountOptions, runtime: Runtime) -> Arc<Self> {
        // Each channel takes a descriptor. Under the usual soft limit of 1,024, users could starve the connections.
        if let Err(error) =
            getrlimit(Resource::RLIMIT_NOFILE).and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard))
        {
            tracing::info!(%error, "cannot raise the open file limit");
        }
        Arc::new(Self {
            ops,
            traffic,
            runtime,
            timeout: (!options.hard).then_some(options.timeout),
            is_sync_mount: options.sync,
            has_passthrough: options.passthrough.is_some(),
            fill_policy: Mutex::new(FillPolicy::new(crate::daemon::node_memory_bytes())),
            frozen: OnceLock::new(),
            table: Mutex::default(),
            shared_read_budget: pieces::Memory::new(
                options.within_memory(pieces::SHARED_BYTES.into(), |limits| limits.read_ahead_bytes) as usize,
            ),
            last_refusal: Mutex::default(),
            is_closed: AtomicBool::new(false),
            gate: pause::Gate::default(),
        })
    }

    /// Acknowledges no more writes, so that a flush that follows covers all that applications saw succeed.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Lets channels read the files of the dataset mount. Only the first call has an effect.
    pub fn serve_frozen(&self, files: Arc<dyn FrozenFiles>) {
        self.frozen.get_or_init(|| files);
    }

    /// Says why no bytes, or not all that could, go through channels. `None` if nothing has been refused.
    pub fn unused_reason(&self) -> Option<String> {
        if self.is_sync_mount {
            return Some(Refusal::SyncMount.to_string());
        }
        let is_unused = lock(&self.table).is_unused();
        match &*lock(&self.last_refusal) {
            Some(refusal) => Some(format!("last refusal: {refusal}")),
            None if is_unused => Some(
                "no program has attached a channel: that takes sbatch --forebay-bypass, and a large read or write"
                    .to_owned(),
            ),
            None => None,
        }
    }

    fn note(&self, refusal: Refusal) {
        tracing::debug!(%refusal, "a program uses the kernel path");
        *lock(&self.last_refusal) = Some(refusal);
    }

    /// Answers an ioctl on the main mount.
    pub(super) async fn ioctl(self: &Arc<Self>, at: &Context, ioctl: IoctlRequest) -> Result<(i32, Bytes), Errno> {
        let id = match Control::decode(ioctl.command, &ioctl.input).ok_or(Errno::ENOTTY)? {
            Control::Attach { memfd, persistent } => return self.attach(at.caller(), memfd, persistent).await,
            Control::Bind(id) => id,
        };
        let mut binding = Binding { attached: self.serves(id, at.caller()), ..Binding::NOTHING };
        if ioctl.flags & IOCTL_ON_DIRECTORY == 0 {
            let (ino, channel) = (convert::inode(at.node()), binding.attached.then_some(id));
            let is_open = |id| lock(&self.table).owner(id).is_some();
            binding.handle = ioctl.handle.0;
            match self.ops.open_files.bind((ino, ioctl.handle), channel, at.caller().pid, is_open) {
                Ok(Some(mark)) if !self.is_sync_mount => {
                    (binding.write_from, binding.kernel_first_bytes) = (mark.write_from, mark.kernel_first_bytes);
                }
                Ok(_) => {}
                Err(refusal) => self.note(refusal),
            }
            // Passthrough serves immutable files from local copies, and finds out from READs which ones to copy.
            let attr = self.ops.fs.seen(ino).filter(|attr| !(attr.sealed && self.has_passthrough));
            if let Some(attr) = attr.filter(|_| self.ops.open_files.may_read((ino, ioctl.handle))) {
                binding.large_reads = true;
                binding.fill_cache = lock(&self.fill_policy).fills(at.caller().pid, (ino, ioctl.handle), attr.size);
            }
        }
        Ok(reply(binding.reply()))
    }

    /// Answers an ioctl on the dataset mount.
    pub async fn dataset_ioctl(self: &Arc<Self>, at: &Context, ioctl: IoctlRequest) -> Result<(i32, Bytes), Errno> {
        let id = match Control::decode(ioctl.command, &ioctl.input).ok_or(Errno::ENOTTY)? {
            Control::Attach { memfd, persistent } => return self.attach(at.caller(), memfd, persistent).await,
            Control::Bind(id) => id,
        };
        let mut binding = Binding { attached: self.serves(id, at.caller()), dataset: true, ..Binding::NOTHING };
        if let Some(files) = self.frozen.get()
            && let Ok(file) = files.file(at.caller().uid, at.node()).await
        {
            (binding.fetch_whole, binding.large_reads) = (file.fetch_whole, true);
            binding.fill_cache = !file.is_streamed && lock(&self.fill_policy).fits(file.size);
        }
        Ok(reply(binding.reply()))
    }

    /// Whether a channel is attached and belongs to the caller.
    fn serves(&self, id: ChannelId, caller: Caller) -> bool {
        let owner = lock(&self.table).owner(id);
        if owner.is_some_and(|owner| owner != caller.uid) {
            self.note(Refusal::OtherUser { uid: caller.uid });
        }
        owner == Some(caller.uid)
    }

    async fn attach(self: &Arc<Self>, caller: Caller, memfd: i32, persistent: bool) -> Result<(i32, Bytes), Errno> {
        let (channels, uid) = (self.clone(), caller.uid);
        let attach = move || -> Result<ChannelId, Refusal> {
            let endpoint = Endpoint::adopt(caller.pid, memfd, uid).map_err(|source| Refusal::Memory { uid, source })?;
            let id = lock(&channels.table).insert(uid, endpoint.data_bytes())?;
            let pid = crate::accounting::process_of(caller.pid);
            let read_budget = ReadBudget::new(channels.shared_read_budget.clone());
            serve::start(Channel { channels, id, uid, pid, endpoint, read_budget }, persistent)
                .map_err(Refusal::NoThread)?;
            Ok(id)
        };
        match self.runtime.spawn_blocking(attach).await.map_err(|_| Errno::EIO)? {
            Ok(id) => Ok(reply(id.reply())),
            Err(refusal) => {
                let errno = if matches!(refusal, Refusal::Memory { .. }) { Errno::EPERM } else { Errno::EUSERS };
                self.note(refusal);
                Err(errno)
            }
        }
    }
}

fn reply(message: Message) -> (i32, Bytes) {
    (0, message.into_iter().flat_map(u64::to_ne_bytes).collect())
}
