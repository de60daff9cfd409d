//! A FUSE connection, newly mounted or taken over in a [restart](crate::restart).

use std::io;
use std::sync::Arc;

use forebay_fuse::session::{Control, LockWait, Negotiated, SessionError};
use forebay_fuse::transport::{Classic, Device, Lanes};
use forebay_fuse::{Filesystem, Session, Settings};
use tokio::runtime::Handle;

use crate::MountOptions;
use crate::mounts::MountEntry;
use crate::restart::state::{SavedConnection, SavedPath};
use crate::restart::{Descriptors, Inherited};

/// A connection whose requests no thread reads yet.
pub(crate) struct Unserved {
    pub entry: MountEntry,
    pub transport: Classic,
    /// Set if INIT was answered by the previous program.
    paused: Option<(Negotiated, Vec<LockWait>)>,
}

/// A connection that is being served.
pub(crate) struct Connection {
    pub entry: MountEntry,
    pub control: Control,
    negotiated: Negotiated,
    lanes: Lanes,
}

impl Unserved {
    pub fn mounted(device: Device, entry: MountEntry, options: &MountOptions) -> Self {
        Self { entry, transport: crate::cores::transport(device, &options.cores), paused: None }
    }

    pub fn inherited(saved: &SavedConnection, inherited: &mut Inherited, options: &MountOptions) -> io::Result<Self> {
        let &SavedConnection { read_only, no_exec, kernel_minor, flags, write_bytes, .. } = saved;
        let (expires_names, can_resend) = (saved.expires_names, saved.can_resend);
        let (device, fstype, source) = (saved.device.clone(), saved.fstype.clone(), saved.source.clone());
        let (root, mountpoint) = (saved.root.path(), saved.mountpoint.path());
        let entry = MountEntry { device, root, read_only, no_exec, mountpoint, fstype, source };
        let devices = saved.lanes.iter().map(|number| inherited.take(*number).map(Device::from));
        let mut devices = devices.collect::<io::Result<Vec<_>>>()?.into_iter();
        let first = devices.next().ok_or_else(|| io::Error::other("a connection has no lane"))?;
        let waits = saved.lock_waits.iter().cloned().map(|(lane, request)| LockWait { lane, request }).collect();
        Ok(Self {
            entry,
            transport: crate::cores::transport(first, &options.cores).with_clones(devices),
            paused: Some((Negotiated { kernel_minor, flags, write_bytes, expires_names, can_resend }, waits)),
        })
    }

    /// Starts the session. That of an inherited connection is paused. Needs a tokio runtime.
    pub fn serve(self, filesystem: Arc<impl Filesystem>, settings: Settings) -> io::Result<(Session, Connection)> {
        let Self { entry, transport, paused } = self;
        let lanes = transport.lanes();
        let started = match paused {
            Some(paused) => Session::resume(transport, paused, filesystem, settings, Handle::current()),
            None => Session::start(transport, filesystem, settings, Handle::current()),
        };
        let session = started.map_err(|error| match error {
            SessionError::Io { source, .. } => source,
            other => io::Error::other(other),
        })?;
        let connection = Connection { entry, control: session.control.clone(), negotiated: session.negotiated, lanes };
        Ok((session, connection))
    }
}

impl Connection {
    /// Has the kernel send the requests again that a killed daemon has read. Call it while the session is paused.
    pub fn resend(&self) -> io::Result<()> {
        self.lanes.devices().iter().take(1).try_for_each(|lane| lane.notify(forebay_fuse::abi::Notification::Resend))
    }

    /// Call it while the session is paused and its lock waits are parked.
    pub fn save(&self, descriptors: &mut Descriptors) -> io::Result<SavedConnection> {
        if self.entry.is_blkdev() {
            // The next program can be killed before it runs, and needs what `hold_namespace` gives from its start.
            descriptors.add(std::fs::File::open("/proc/self/ns/mnt")?)?;
        }
        let MountEntry { device, root, read_only, no_exec, mountpoint, fstype, source } = self.entry.clone();
        let Negotiated { kernel_minor, flags, write_bytes, expires_names, can_resend } = self.negotiated;
        Ok(SavedConnection {
            device,
            root: SavedPath::of(&root),
            read_only,
            no_exec,
            mountpoint: SavedPath::of(&mountpoint),
            fstype,
            source,
            kernel_minor,
            flags,
            write_bytes,
            expires_names,
            can_resend,
            lanes: self.lanes.devices().iter().map(|lane| descriptors.add(lane.file())).collect::<io::Result<_>>()?,
            lock_waits: self.control.lock_waits().into_iter().map(|wait| (wait.lane, wait.request)).collect(),
        })
    }
}
