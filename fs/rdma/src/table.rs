//! The C interface between the daemons and `libforebay_verbs.so`.
//!
//! The library exports one function, [`SYMBOL`], which returns its [`Table`]. Every function of the table returns 0 or
//! a count on success and a negative error number on failure. None of them waits for the network. One thread at a
//! time may use an endpoint; domains and regions may be shared.

use std::ffi::c_void;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// Version of [`Table`] and of the types in this module. Any change to them raises it.
pub const VERSION: u32 = 1;
/// Name of the library's only export, an [`Entry`].
pub const SYMBOL: &[u8] = b"forebay_verbs_table\0";
/// Most bytes of private data in a connection request or its reply: InfiniBand's limit for a request.
pub const PRIVATE_DATA_BYTES: usize = 56;
/// Most work requests in one post.
pub const CHAIN_MAX: usize = 8;

/// Returns the table, which lives as long as the library.
pub type Entry = unsafe extern "C" fn() -> *const Table;
/// An opaque device, protection domain, memory region or endpoint.
pub type Handle = *mut c_void;

/// An IP address and port. IPv4 addresses are mapped into IPv6.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Address {
    ip: [u8; 16],
    port: u16,
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        let ip = match address.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        Self { ip: ip.octets(), port: address.port() }
    }
}

impl From<Address> for SocketAddr {
    fn from(address: Address) -> Self {
        Self::new(Ipv6Addr::from(address.ip).to_canonical(), address.port)
    }
}

/// Registered memory.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Region {
    /// For [`Table::deregister`].
    pub handle: Handle,
    /// Key for this process's work requests.
    pub local_key: u32,
    /// Key for a peer's RDMA READ and WRITE.
    pub remote_key: u32,
}

/// The current state of an endpoint.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Info {
    /// The device that it is bound to, or null.
    pub device: Handle,
    /// Readable when [`Table::next_event`] has an event.
    pub event_fd: i32,
    /// Readable after [`Table::arm`] when a completion arrives; -1 before [`Table::create_queues`].
    pub completion_fd: i32,
    /// The local port.
    pub port: u16,
}

/// Values of [`Event::kind`].
pub mod event {
    /// An event that needs no action.
    pub const OTHER: u32 = 0;
    /// The peer's address or the route to it has been resolved.
    pub const RESOLVED: u32 = 1;
    /// A peer wants to connect.
    pub const REQUEST: u32 = 2;
    /// The connection is ready.
    pub const ESTABLISHED: u32 = 3;
    /// No device or route leads to the peer.
    pub const UNREACHABLE: u32 = 4;
    /// The peer rejected the request, or nothing listens there.
    pub const REJECTED: u32 = 5;
    /// The connection has ended.
    pub const DISCONNECTED: u32 = 6;
    /// The endpoint's device was removed, or its address moved to another device.
    pub const DEVICE_REMOVED: u32 = 7;
}

/// A connection event.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Event {
    /// One of [`event`].
    pub kind: u32,
    /// For a request: a new endpoint, which the caller must close.
    pub endpoint: Handle,
    /// The peer's private data, padded with zeroes.
    pub private_data: [u8; PRIVATE_DATA_BYTES],
}

impl Default for Event {
    fn default() -> Self {
        Self { kind: event::OTHER, endpoint: std::ptr::null_mut(), private_data: [0; PRIVATE_DATA_BYTES] }
    }
}

/// What a work request on the send queue does.
#[derive(Clone, Copy, Debug, Default)]
#[repr(u32)]
pub enum Operation {
    /// SEND.
    #[default]
    Send,
    /// RDMA READ.
    Read,
    /// RDMA WRITE.
    Write,
}

/// A work request. A receive uses only the id and the local memory.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Work {
    /// Returned in the completion.
    pub id: u64,
    /// What to do.
    pub operation: Operation,
    /// Bytes to transfer.
    pub len: u32,
    /// Address of the local memory.
    pub local_address: u64,
    /// Address of the peer's memory.
    pub remote_address: u64,
    /// Key of the local memory.
    pub local_key: u32,
    /// Key of the peer's memory.
    pub remote_key: u32,
}

/// A finished work request.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Completion {
    /// [`Work::id`].
    pub id: u64,
    /// 0, or an `ibv_wc_status`. After a failure, the queue pair is unusable.
    pub status: u32,
    /// Bytes that a receive got.
    pub len: u32,
}

/// The library's functions.
#[repr(C)]
pub struct Table {
    /// [`VERSION`]. It is the first field in every version.
    pub version: u32,
    /// Lists at most `capacity` devices. Their handles stay valid until the process ends.
    pub devices: unsafe extern "C" fn(out: *mut Handle, capacity: usize) -> i32,
    /// Allocates a protection domain.
    pub open_domain: unsafe extern "C" fn(device: Handle, out: *mut Handle) -> i32,
    /// Frees a protection domain that has no regions and no endpoints.
    pub close_domain: unsafe extern "C" fn(domain: Handle) -> i32,
    /// Pins and registers memory. With `remote`, peers in that domain may read and write it.
    pub register: unsafe extern "C" fn(domain: Handle, at: *mut u8, len: usize, remote: bool, out: *mut Region) -> i32,
    /// Ends a registration.
    pub deregister: unsafe extern "C" fn(region: Handle) -> i32,
    /// Creates an endpoint: a connection identifier with its own event channel.
    pub open: unsafe extern "C" fn(out: *mut Handle) -> i32,
    /// Frees an endpoint, and rejects its request if that is unanswered. Fails if the queue pair could not be
    /// destroyed: the device may then still use its memory.
    pub close: unsafe extern "C" fn(endpoint: Handle) -> i32,
    /// Describes an endpoint.
    pub info: unsafe extern "C" fn(endpoint: Handle) -> Info,
    /// Binds to a local address.
    pub bind: unsafe extern "C" fn(endpoint: Handle, address: Address) -> i32,
    /// Listens at the bound address.
    pub listen: unsafe extern "C" fn(endpoint: Handle) -> i32,
    /// Starts to find the device that reaches a peer.
    pub resolve_address: unsafe extern "C" fn(endpoint: Handle, peer: Address, timeout_ms: i32) -> i32,
    /// Starts to find the route to that peer.
    pub resolve_route: unsafe extern "C" fn(endpoint: Handle, timeout_ms: i32) -> i32,
    /// Creates a reliable queue pair and its completion queue.
    pub create_queues: unsafe extern "C" fn(endpoint: Handle, domain: Handle, sends: u32, receives: u32) -> i32,
    /// Sends a connection request, or accepts the request that the endpoint came with.
    pub connect: unsafe extern "C" fn(endpoint: Handle, private_data: *const [u8; PRIVATE_DATA_BYTES]) -> i32,
    /// Takes the next connection event; returns 0 if there is none, else 1.
    pub next_event: unsafe extern "C" fn(endpoint: Handle, out: *mut Event) -> i32,
    /// Posts a chain of 1 to [`CHAIN_MAX`] work requests. Only the last completes, unless one fails.
    pub post_send: unsafe extern "C" fn(endpoint: Handle, chain: *const Work, count: usize) -> i32,
    /// Posts a receive.
    pub post_receive: unsafe extern "C" fn(endpoint: Handle, work: *const Work) -> i32,
    /// Takes the next completion; returns 0 if there is none, else 1.
    pub poll: unsafe extern "C" fn(endpoint: Handle, out: *mut Completion) -> i32,
    /// Consumes past notifications and requests one for the next completion.
    pub arm: unsafe extern "C" fn(endpoint: Handle) -> i32,
}
