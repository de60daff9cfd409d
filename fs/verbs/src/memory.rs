//! Devices, protection domains and memory regions.

use forebay_rdma::table::{Handle, Region};
use rdma_sys::{ibv_access_flags, ibv_alloc_pd, ibv_dealloc_pd, ibv_dereg_mr, ibv_reg_mr, rdma_get_devices};

use crate::{last_error, status};

pub(crate) unsafe extern "C" fn devices(out: *mut Handle, capacity: usize) -> i32 {
    let mut count = 0;
    // SAFETY: the list has `count` entries and `out` has room for `capacity`. The list is never freed, because its
    // references keep librdmacm from closing the context of a removed device that a domain still uses.
    unsafe {
        let list = rdma_get_devices(&mut count);
        if list.is_null() {
            return last_error();
        }
        let count = (count as usize).min(capacity);
        std::ptr::copy_nonoverlapping(list.cast::<Handle>(), out, count);
        count as i32
    }
}

pub(crate) unsafe extern "C" fn open_domain(device: Handle, out: *mut Handle) -> i32 {
    // SAFETY: `device` is a context from `devices`, and `out` is writable.
    unsafe {
        let domain = ibv_alloc_pd(device.cast());
        if domain.is_null() {
            return last_error();
        }
        out.write(domain.cast());
    }
    0
}

pub(crate) unsafe extern "C" fn close_domain(domain: Handle) -> i32 {
    // SAFETY: `domain` came from `open_domain` and is not used again.
    status(unsafe { ibv_dealloc_pd(domain.cast()) })
}

pub(crate) unsafe extern "C" fn register(
    domain: Handle,
    at: *mut u8,
    len: usize,
    remote: bool,
    out: *mut Region,
) -> i32 {
    let mut access = ibv_access_flags::IBV_ACCESS_LOCAL_WRITE.0;
    if remote {
        access |= ibv_access_flags::IBV_ACCESS_REMOTE_READ.0 | ibv_access_flags::IBV_ACCESS_REMOTE_WRITE.0;
    }
    // SAFETY: `domain` is open, the memory stays mapped until it is deregistered, and `out` is writable.
    unsafe {
        let region = ibv_reg_mr(domain.cast(), at.cast(), len, access as i32);
        if region.is_null() {
            return last_error();
        }
        out.write(Region { handle: region.cast(), local_key: (*region).lkey, remote_key: (*region).rkey });
    }
    0
}

pub(crate) unsafe extern "C" fn deregister(region: Handle) -> i32 {
    // SAFETY: `region` came from `register` and is not used again.
    status(unsafe { ibv_dereg_mr(region.cast()) })
}
