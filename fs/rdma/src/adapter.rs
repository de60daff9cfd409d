//! The machine's RDMA devices, with the buffer pool registered on each.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use forebay_direct::BufferPool;

use crate::endpoint::{Endpoint, Identifier};
use crate::error::{VerbsError, checked};
use crate::interface::Interface;
use crate::queue_pair::{QueuePair, most_pairs};
use crate::table::{Handle, Region, Table, event};
use crate::{PrivateData, library};

/// Most devices that are used.
const DEVICES_MAX: usize = 64;
/// Time allowed for resolving a peer's address, and again for the route.
const RESOLVE_TIMEOUT_MS: i32 = 1_500;
/// Largest size of the staging area.
const STAGING_MAX_BYTES: u64 = 1 << 30;

/// The memory of [`Access::Staged`].
static STAGING: LazyLock<BufferPool> =
    LazyLock::new(
        || BufferPool::new((BufferPool::global().stats().capacity_bytes / 2).min(STAGING_MAX_BYTES) as usize),
    );

/// What the peer of a queue pair may do with the buffer pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// It may read and write it.
    Exposed,
    /// Nothing, but it may read and write a staging area, through which all messages and payloads pass.
    Staged,
    /// Nothing: only this side starts transfers.
    Private,
}

impl Access {
    /// The memory that is registered for it.
    pub(crate) fn pool(self) -> &'static BufferPool {
        if self == Self::Staged { &STAGING } else { BufferPool::global() }
    }

    /// The same or less, with the smallest pool. An adapter is ready for both.
    fn least(self) -> Self {
        if self == Self::Exposed { Self::Staged } else { self }
    }
}

/// What an adapter has done since it was opened.
#[derive(Debug, Default)]
pub struct Counts {
    /// Posts to send queues; a chain of work requests is one post.
    pub posts: AtomicU64,
    /// Memory registrations.
    pub registrations: AtomicU64,
    /// Payload bytes that were outside the pool and had to be copied into it.
    pub copied_bytes: AtomicU64,
}

/// The machine's RDMA devices. Each kind of access has its own protection domains, so a key is useless on the
/// connections of another kind.
pub struct Adapter {
    pub(crate) table: &'static Table,
    pub(crate) counts: Arc<Counts>,
    /// Queue pairs that exist.
    pub(crate) pairs: AtomicUsize,
    pub(crate) access: Access,
    domains: Mutex<Vec<Arc<Domain>>>,
}

impl Adapter {
    /// Loads the library and registers the pool with every device that has an IP address, and the staging area too
    /// unless the adapter is private. Blocks while the kernel pins them.
    pub fn open(access: Access, counts: Arc<Counts>) -> Result<Arc<Self>, VerbsError> {
        library::find_device()?;
        let table = library::load()?;
        let adapter = Self { table, counts, pairs: AtomicUsize::new(0), access, domains: Mutex::default() };
        for (_, device) in adapter.interfaces()? {
            adapter.domain(device, access)?;
            adapter.domain(device, access.least())?;
        }
        Ok(Arc::new(adapter))
    }

    /// Connects to a listener. Returns the queue pair, with its receives posted, and the listener's private data.
    pub async fn connect(
        self: &Arc<Self>,
        peer: SocketAddr,
        access: Access,
        private_data: &PrivateData,
    ) -> Result<(QueuePair, PrivateData), VerbsError> {
        let mut endpoint = Endpoint::watch(Identifier::open(self.table)?)?;
        endpoint.id.resolve_address(peer, RESOLVE_TIMEOUT_MS)?;
        endpoint.wait_for(event::RESOLVED).await?;
        endpoint.id.resolve_route(RESOLVE_TIMEOUT_MS)?;
        endpoint.wait_for(event::RESOLVED).await?;
        let mut pair = QueuePair::connect(self, endpoint, access, private_data)?;
        let theirs = pair.endpoint().wait_for(event::ESTABLISHED).await?;
        Ok((pair, theirs))
    }

    /// Whether half of the queue pairs that the pool has room for exist.
    pub fn is_crowded(&self) -> bool {
        self.pairs.load(Ordering::Relaxed) >= most_pairs(self.access.least()) / 2
    }

    /// The local addresses that belong to RDMA devices, each with its device; at least one.
    pub(crate) fn interfaces(&self) -> Result<Vec<(Interface, Handle)>, VerbsError> {
        let unlisted = |errno: nix::Error| VerbsError::Call { what: "list network interfaces", source: errno.into() };
        let mut found = Vec::new();
        for interface in nix::ifaddrs::getifaddrs().map_err(unlisted)? {
            let Some(address) = interface.address else { continue };
            let ip = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
                (Some(v4), _) => IpAddr::V4(v4.ip()),
                (_, Some(v6)) if !v6.ip().is_unicast_link_local() => IpAddr::V6(v6.ip()),
                _ => continue,
            };
            let mut probe = Identifier::open(self.table)?;
            if !ip.is_loopback() && probe.bind(SocketAddr::new(ip, 0)).is_ok() && !probe.info().device.is_null() {
                // The probe's reference may be the only one that keeps the device's handle valid.
                self.keep_devices()?;
                found.push((
                    Interface::read(Path::new("/sys/class/net"), &interface.interface_name, ip),
                    probe.info().device,
                ));
            }
        }
        if found.is_empty() { Err(VerbsError::NoAddress) } else { Ok(found) }
    }

    /// Makes the handles of all present devices valid until the process ends.
    fn keep_devices(&self) -> Result<(), VerbsError> {
        let mut devices = [std::ptr::null_mut(); DEVICES_MAX];
        // SAFETY: the array has the stated capacity.
        checked("list RDMA devices", unsafe { (self.table.devices)(devices.as_mut_ptr(), DEVICES_MAX) }).map(drop)
    }

    /// The domain on a device. Only a device that appeared after the start is registered here.
    pub(crate) fn domain(&self, device: Handle, access: Access) -> Result<Arc<Domain>, VerbsError> {
        let mut domains = self.domains.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(domain) = domains.iter().find(|domain| domain.device == device && domain.access == access) {
            return Ok(domain.clone());
        }
        self.keep_devices()?;
        let domain = Arc::new(Domain::open(self.table, device, access)?);
        self.counts.registrations.fetch_add(1, Ordering::Relaxed);
        domains.push(domain.clone());
        Ok(domain)
    }
}

/// A protection domain in which a whole pool is registered.
pub(crate) struct Domain {
    pub handle: Handle,
    pub region: Region,
    pub access: Access,
    device: Handle,
    table: &'static Table,
}

// SAFETY: libibverbs lets any thread use a protection domain and a memory region, and the fields never change.
unsafe impl Send for Domain {}
// SAFETY: as above.
unsafe impl Sync for Domain {}

impl Domain {
    fn open(table: &'static Table, device: Handle, access: Access) -> Result<Self, VerbsError> {
        let mut handle = std::ptr::null_mut();
        // SAFETY: the device's handle came from the library and has been kept valid.
        checked("allocate a protection domain", unsafe { (table.open_domain)(device, &mut handle) })?;
        let mut domain = Self { handle, region: Region::default(), access, device, table };
        let (start, len) = access.pool().pin(usize::MAX);
        // SAFETY: the pool stays mapped until the process ends.
        match unsafe { (table.register)(handle, start, len, access != Access::Private, &mut domain.region) } {
            0 => Ok(domain),
            error => Err(VerbsError::Register { mib: len >> 20, source: std::io::Error::from_raw_os_error(-error) }),
        }
    }
}

impl Drop for Domain {
    fn drop(&mut self) {
        // SAFETY: every queue pair holds its domain, so none is left. A failure only leaves the pool pinned.
        unsafe {
            if !self.region.handle.is_null() {
                (self.table.deregister)(self.region.handle);
            }
            (self.table.close_domain)(self.handle);
        }
    }
}
