//! Queue pairs and their completion queues.

use std::mem::zeroed;
use std::ptr::null_mut;

use forebay_rdma::table::{CHAIN_MAX, Completion, Handle, Operation, Work};
use rdma_sys::{
    ibv_ack_cq_events, ibv_create_comp_channel, ibv_create_cq, ibv_destroy_comp_channel, ibv_destroy_cq,
    ibv_destroy_qp, ibv_get_cq_event, ibv_poll_cq, ibv_post_recv, ibv_post_send, ibv_qp_init_attr, ibv_qp_type,
    ibv_recv_wr, ibv_req_notify_cq, ibv_send_flags, ibv_send_wr, ibv_sge, ibv_wc, ibv_wr_opcode, rdma_create_qp,
    rdma_t,
};

use crate::connection::{Endpoint, endpoint};
use crate::{last_error, set_nonblocking, status};

pub(crate) unsafe extern "C" fn create(handle: Handle, domain: Handle, sends: u32, receives: u32) -> i32 {
    // SAFETY: the endpoint is bound to the domain's device. Each object is stored as soon as it exists, so `destroy`
    // frees it after a failure here. All zeroes are valid queue pair attributes.
    unsafe {
        let endpoint = endpoint(handle);
        let device = (*endpoint.id).verbs;
        endpoint.notifications = ibv_create_comp_channel(device);
        if endpoint.notifications.is_null() {
            return last_error();
        }
        let fd = (*endpoint.notifications).fd;
        if set_nonblocking(fd) != 0 {
            return last_error();
        }
        // Spreads the links over the device's interrupts.
        let vector = fd % (*device).num_comp_vectors.max(1);
        let entries = (sends + receives) as i32;
        endpoint.completions = ibv_create_cq(device, entries, null_mut(), endpoint.notifications, vector);
        if endpoint.completions.is_null() {
            return last_error();
        }
        let mut attributes: ibv_qp_init_attr = zeroed();
        attributes.send_cq = endpoint.completions;
        attributes.recv_cq = endpoint.completions;
        attributes.qp_type = ibv_qp_type::IBV_QPT_RC;
        attributes.cap.max_send_wr = sends;
        attributes.cap.max_recv_wr = receives;
        attributes.cap.max_send_sge = 1;
        attributes.cap.max_recv_sge = 1;
        status(rdma_create_qp(endpoint.id, domain.cast(), &mut attributes))
    }
}

/// Destroys whichever queues exist. Fails if the device may still access memory for them.
///
/// # Safety
/// The endpoint's queues are not used again.
pub(crate) unsafe fn destroy(endpoint: &mut Endpoint) -> i32 {
    // SAFETY: each object is destroyed once, before those that it refers to. `arm` has acknowledged every
    // notification that it took, so destroying the completion queue does not block.
    unsafe {
        let pair = std::mem::take(&mut (*endpoint.id).qp);
        // Unlike `rdma_destroy_qp`, this reports failure. EIO means that the kernel has taken the device away from
        // this process, and has destroyed the queue pair itself.
        let result = if pair.is_null() { 0 } else { status(ibv_destroy_qp(pair)) };
        if result != 0 && result != -libc::EIO {
            return result;
        }
        if !endpoint.completions.is_null() {
            ibv_destroy_cq(endpoint.completions);
        }
        if !endpoint.notifications.is_null() {
            let fd = (*endpoint.notifications).fd;
            // Fails, and keeps the descriptor, if a removed device's completion queue could not be destroyed.
            if ibv_destroy_comp_channel(endpoint.notifications) != 0 {
                libc::close(fd);
            }
        }
    }
    0
}

fn local_memory(work: &Work) -> ibv_sge {
    ibv_sge { addr: work.local_address, length: work.len, lkey: work.local_key }
}

pub(crate) unsafe extern "C" fn post_send(handle: Handle, chain: *const Work, count: usize) -> i32 {
    if !(1..=CHAIN_MAX).contains(&count) {
        return -libc::EINVAL;
    }
    // SAFETY: `chain` has `count` entries and the endpoint has queues. All zeroes are valid in both arrays, which are
    // accessed only through these pointers and which the post copies.
    unsafe {
        let mut memory: [ibv_sge; CHAIN_MAX] = zeroed();
        let mut requests: [ibv_send_wr; CHAIN_MAX] = zeroed();
        let (memory, requests) = (memory.as_mut_ptr(), requests.as_mut_ptr());
        for (index, work) in std::slice::from_raw_parts(chain, count).iter().enumerate() {
            memory.add(index).write(local_memory(work));
            let request = requests.add(index);
            (*request).wr_id = work.id;
            (*request).sg_list = memory.add(index);
            (*request).num_sge = 1;
            (*request).opcode = match work.operation {
                Operation::Send => ibv_wr_opcode::IBV_WR_SEND,
                Operation::Read => ibv_wr_opcode::IBV_WR_RDMA_READ,
                Operation::Write => ibv_wr_opcode::IBV_WR_RDMA_WRITE,
            };
            (*request).wr.rdma = rdma_t { remote_addr: work.remote_address, rkey: work.remote_key };
            if index + 1 < count {
                (*request).next = requests.add(index + 1);
            } else {
                (*request).send_flags = ibv_send_flags::IBV_SEND_SIGNALED.0;
            }
        }
        status(ibv_post_send((*endpoint(handle).id).qp, requests, &mut null_mut()))
    }
}

pub(crate) unsafe extern "C" fn post_receive(handle: Handle, work: *const Work) -> i32 {
    // SAFETY: `work` is readable and the endpoint has queues. The post copies the request.
    unsafe {
        let mut memory = local_memory(&*work);
        let mut request = ibv_recv_wr { wr_id: (*work).id, next: null_mut(), sg_list: &mut memory, num_sge: 1 };
        status(ibv_post_recv((*endpoint(handle).id).qp, &mut request, &mut null_mut()))
    }
}

pub(crate) unsafe extern "C" fn poll(handle: Handle, out: *mut Completion) -> i32 {
    // SAFETY: the endpoint has queues, `out` is writable, and all zeroes are a valid completion.
    unsafe {
        let mut done: ibv_wc = zeroed();
        match ibv_poll_cq(endpoint(handle).completions, 1, &mut done) {
            0 => 0,
            1 => {
                out.write(Completion { id: done.wr_id, status: done.status, len: done.byte_len });
                1
            }
            _ => -libc::EIO,
        }
    }
}

pub(crate) unsafe extern "C" fn arm(handle: Handle) -> i32 {
    // SAFETY: the endpoint has queues, and its channel serves only its own completion queue.
    unsafe {
        let endpoint = endpoint(handle);
        while ibv_get_cq_event(endpoint.notifications, &mut null_mut(), &mut null_mut()) == 0 {
            ibv_ack_cq_events(endpoint.completions, 1);
        }
        status(ibv_req_notify_cq(endpoint.completions, 0))
    }
}
