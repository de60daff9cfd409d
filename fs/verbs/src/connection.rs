//! Endpoints: setting up and ending connections through librdmacm.

use std::net::SocketAddr;
use std::ptr::null_mut;

use forebay_rdma::table::{Address, Event, Handle, Info, PRIVATE_DATA_BYTES, event};
use rdma_sys::rdma_cm_event_type as cm;
use rdma_sys::{
    ibv_comp_channel, ibv_cq, rdma_accept, rdma_ack_cm_event, rdma_bind_addr, rdma_cm_id, rdma_conn_param,
    rdma_connect, rdma_create_event_channel, rdma_create_id, rdma_destroy_event_channel, rdma_destroy_id,
    rdma_event_channel, rdma_get_cm_event, rdma_get_src_port, rdma_listen, rdma_migrate_id, rdma_port_space,
    rdma_reject, rdma_resolve_addr, rdma_resolve_route, rdma_set_option,
};
use socket2::SockAddr;

use crate::{last_error, queue, set_nonblocking, status};

/// Connection requests that may wait at a listener.
const BACKLOG: i32 = 1024;
/// `RDMA_MAX_RESP_RES` and `RDMA_MAX_INIT_DEPTH`: as many concurrent RDMA READs as both devices allow.
const DEVICE_LIMIT: u8 = 0xff;
/// Retransmissions before a work request fails; the largest value allowed.
const RETRIES: u8 = 7;
/// Time before a retransmission, as the exponent in 4.096 us x 2^n: 537 ms, so a dead path fails in about 4 s.
const ACK_TIMEOUT: u8 = 17;
/// `RDMA_OPTION_ID` and `RDMA_OPTION_ID_ACK_TIMEOUT`.
const ACK_TIMEOUT_OPTION: (i32, i32) = (0, 3);

/// What an endpoint's handle points to. The pointers of the completion queue are null until it is created.
pub(crate) struct Endpoint {
    pub id: *mut rdma_cm_id,
    pub completions: *mut ibv_cq,
    pub notifications: *mut ibv_comp_channel,
    events: *mut rdma_event_channel,
    /// It came with a connection request that has not been accepted.
    unanswered: bool,
}

/// The endpoint behind a handle.
///
/// # Safety
/// The handle is open, and no other thread uses it.
pub(crate) unsafe fn endpoint<'a>(handle: Handle) -> &'a mut Endpoint {
    // SAFETY: handles are leaked boxes, and the caller has exclusive use.
    unsafe { &mut *handle.cast() }
}

/// Creates an event channel and stores an endpoint in `out` whose identifier `attach` has put on that channel.
unsafe fn with_channel(
    out: *mut Handle,
    unanswered: bool,
    attach: impl FnOnce(*mut rdma_event_channel, &mut *mut rdma_cm_id) -> i32,
) -> i32 {
    let mut id = null_mut();
    // SAFETY: the channel is used only after the check for null and destroyed only if nothing refers to it.
    unsafe {
        let events = rdma_create_event_channel();
        if events.is_null() {
            return last_error();
        }
        let result = match set_nonblocking((*events).fd) {
            0 => status(attach(events, &mut id)),
            error => error,
        };
        if result != 0 {
            rdma_destroy_event_channel(events);
            return result;
        }
        let endpoint = Endpoint { id, completions: null_mut(), notifications: null_mut(), events, unanswered };
        out.write(Box::into_raw(Box::new(endpoint)).cast());
    }
    0
}

pub(crate) unsafe extern "C" fn open(out: *mut Handle) -> i32 {
    // SAFETY: `out` is writable, and the closure gets a live channel.
    unsafe {
        with_channel(out, false, |events, id| rdma_create_id(events, id, null_mut(), rdma_port_space::RDMA_PS_TCP))
    }
}

pub(crate) unsafe extern "C" fn close(handle: Handle) -> i32 {
    // SAFETY: the caller gives the handle up. `next_event` has acknowledged every event, so destroying the identifier
    // does not block; it also disconnects.
    unsafe {
        let mut endpoint = Box::from_raw(handle.cast::<Endpoint>());
        if endpoint.unanswered {
            rdma_reject(endpoint.id, std::ptr::null(), 0);
        }
        let result = queue::destroy(&mut endpoint);
        rdma_destroy_id(endpoint.id);
        rdma_destroy_event_channel(endpoint.events);
        result
    }
}

pub(crate) unsafe extern "C" fn info(handle: Handle) -> Info {
    // SAFETY: an open endpoint has an identifier and an event channel.
    unsafe {
        let endpoint = endpoint(handle);
        Info {
            device: (*endpoint.id).verbs.cast(),
            event_fd: (*endpoint.events).fd,
            completion_fd: endpoint.notifications.as_ref().map_or(-1, |channel| channel.fd),
            port: u16::from_be(rdma_get_src_port(endpoint.id)),
        }
    }
}

pub(crate) unsafe extern "C" fn bind(handle: Handle, address: Address) -> i32 {
    let address = SockAddr::from(SocketAddr::from(address));
    // SAFETY: the endpoint is open, and the call only reads the address.
    status(unsafe { rdma_bind_addr(endpoint(handle).id, address.as_ptr().cast_mut().cast()) })
}

pub(crate) unsafe extern "C" fn listen(handle: Handle) -> i32 {
    // SAFETY: the endpoint is open.
    status(unsafe { rdma_listen(endpoint(handle).id, BACKLOG) })
}

pub(crate) unsafe extern "C" fn resolve_address(handle: Handle, peer: Address, timeout_ms: i32) -> i32 {
    let peer = SockAddr::from(SocketAddr::from(peer));
    // SAFETY: the endpoint is open, and the call only reads the address.
    status(unsafe { rdma_resolve_addr(endpoint(handle).id, null_mut(), peer.as_ptr().cast_mut().cast(), timeout_ms) })
}

pub(crate) unsafe extern "C" fn resolve_route(handle: Handle, timeout_ms: i32) -> i32 {
    // SAFETY: the endpoint is open.
    status(unsafe { rdma_resolve_route(endpoint(handle).id, timeout_ms) })
}

pub(crate) unsafe extern "C" fn connect(handle: Handle, private_data: *const [u8; PRIVATE_DATA_BYTES]) -> i32 {
    let mut parameters = rdma_conn_param {
        private_data: private_data.cast(),
        private_data_len: PRIVATE_DATA_BYTES as u8,
        responder_resources: DEVICE_LIMIT,
        initiator_depth: DEVICE_LIMIT,
        flow_control: 0,
        retry_count: RETRIES,
        // Credits guarantee a posted receive for every SEND, so a missing one is a fault, not a reason to wait.
        rnr_retry_count: 0,
        srq: 0,
        qp_num: 0,
    };
    let mut timeout = ACK_TIMEOUT;
    // SAFETY: the endpoint is open, and the calls copy what the pointers refer to.
    unsafe {
        let endpoint = endpoint(handle);
        // Old kernels and iWARP refuse this option and keep their own timeout.
        rdma_set_option(endpoint.id, ACK_TIMEOUT_OPTION.0, ACK_TIMEOUT_OPTION.1, (&raw mut timeout).cast(), 1);
        if std::mem::take(&mut endpoint.unanswered) {
            status(rdma_accept(endpoint.id, &mut parameters))
        } else {
            status(rdma_connect(endpoint.id, &mut parameters))
        }
    }
}

pub(crate) unsafe extern "C" fn next_event(handle: Handle, out: *mut Event) -> i32 {
    let mut raw = null_mut();
    // SAFETY: the endpoint is open and `out` is writable. The event and its private data are read before the
    // acknowledgement frees them, and only for kinds that fill in `param.conn`.
    unsafe {
        if rdma_get_cm_event(endpoint(handle).events, &mut raw) != 0 {
            let error = last_error();
            return if error == -libc::EAGAIN { 0 } else { error };
        }
        let mut taken = Event { kind: kind_of((*raw).event), ..Event::default() };
        if matches!(taken.kind, event::REQUEST | event::ESTABLISHED) {
            let sent = &(*raw).param.conn;
            if !sent.private_data.is_null() {
                let len = usize::from(sent.private_data_len).min(PRIVATE_DATA_BYTES);
                std::ptr::copy_nonoverlapping(sent.private_data.cast(), taken.private_data.as_mut_ptr(), len);
            }
        }
        let new_id = (*raw).id;
        rdma_ack_cm_event(raw);
        if taken.kind == event::REQUEST {
            let migrate = |events, id: &mut *mut rdma_cm_id| {
                *id = new_id;
                rdma_migrate_id(new_id, events)
            };
            // A process that is out of descriptors rejects the request and keeps listening.
            if with_channel(&mut taken.endpoint, true, migrate) != 0 {
                rdma_reject(new_id, std::ptr::null(), 0);
                rdma_destroy_id(new_id);
                taken.kind = event::OTHER;
            }
        }
        out.write(taken);
    }
    1
}

fn kind_of(raw: cm::Type) -> u32 {
    match raw {
        cm::RDMA_CM_EVENT_ADDR_RESOLVED | cm::RDMA_CM_EVENT_ROUTE_RESOLVED => event::RESOLVED,
        cm::RDMA_CM_EVENT_CONNECT_REQUEST => event::REQUEST,
        cm::RDMA_CM_EVENT_ESTABLISHED => event::ESTABLISHED,
        cm::RDMA_CM_EVENT_ADDR_ERROR
        | cm::RDMA_CM_EVENT_ROUTE_ERROR
        | cm::RDMA_CM_EVENT_CONNECT_ERROR
        | cm::RDMA_CM_EVENT_UNREACHABLE => event::UNREACHABLE,
        cm::RDMA_CM_EVENT_REJECTED => event::REJECTED,
        cm::RDMA_CM_EVENT_DISCONNECTED | cm::RDMA_CM_EVENT_TIMEWAIT_EXIT => event::DISCONNECTED,
        cm::RDMA_CM_EVENT_DEVICE_REMOVAL | cm::RDMA_CM_EVENT_ADDR_CHANGE => event::DEVICE_REMOVED,
        _ => event::OTHER,
    }
}
