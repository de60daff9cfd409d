//! Why RDMA cannot be used, or why a connection has failed.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use crate::library::LIBRARY;

/// Why RDMA cannot be used, or why a connection has failed.
#[derive(Debug, thiserror::Error)]
pub enum VerbsError {
    /// The kernel offers no device to user space.
    #[error("this machine has no RDMA device (none in /sys/class/infiniband_verbs)")]
    NoDevice,
    /// The kernel offers no connection setup to user space.
    #[error("/dev/infiniband/rdma_cm is missing: load the kernel module rdma_ucm")]
    NoConnectionSetup,
    /// Connections are set up by IP address, and no device has one.
    #[error(
        "no RDMA device has an IP address: configure IPoIB or the RoCE interface, and install the device's \
         libibverbs provider"
    )]
    NoAddress,
    /// The address to listen at belongs to another interface.
    #[error("{0} is not an address of an RDMA device: listen at such an address, or at 0.0.0.0 or [::]")]
    OtherInterface(IpAddr),
    /// None of the interfaces that the administrator has named can be used. These can.
    #[error("--rdma-interface names no interface that has an RDMA device and an address: choose from {0}")]
    NotNamed(String),
    /// The library is not installed.
    #[error("{LIBRARY} is not in {searched}: install it there")]
    NoLibrary {
        /// The directories that were searched.
        searched: String,
    },
    /// Another user could have replaced the library.
    #[error("{library} is not loaded because other users can change {path}: chown it to root and chmod go-w it")]
    Untrusted {
        library: PathBuf,
        /// The library or a directory above it.
        path: PathBuf,
    },
    /// The dynamic loader refused the library.
    #[error("{library} cannot be loaded: {reason}; it needs libibverbs and librdmacm")]
    Load {
        library: PathBuf,
        /// What the loader said.
        reason: String,
    },
    /// The library belongs to another release.
    #[error("{library} has interface version {theirs}, this program {ours}: install both from one release")]
    Version {
        library: PathBuf,
        /// Its version.
        theirs: u32,
        ours: u32,
    },
    /// The buffer pool could not be pinned.
    #[error("cannot register {mib} MiB of buffers: {source}; raise the locked-memory limit (ulimit -l, LimitMEMLOCK=)")]
    Register {
        /// Size of the pool.
        mib: usize,
        /// What the kernel said.
        source: io::Error,
    },
    /// The pool cannot spare message buffers.
    #[error("the buffer pool has no room for another RDMA link")]
    PoolFull,
    /// A verbs call failed.
    #[error("cannot {what}: {source}")]
    Call {
        /// What was tried.
        what: &'static str,
        /// What the library said.
        source: io::Error,
    },
    /// No device or route leads to the peer.
    #[error("no RDMA route leads there")]
    Unreachable,
    /// The peer rejected the connection.
    #[error("the RDMA connection was rejected")]
    Rejected,
    /// The peer has disconnected.
    #[error("the peer closed the RDMA connection")]
    Disconnected,
    /// The device is gone.
    #[error("the RDMA device was removed")]
    DeviceRemoved,
    /// A work request failed with this `ibv_wc_status`.
    #[error("an RDMA transfer failed: {} (status {})", status_text(*.0), .0)]
    Transfer(u32),
}

fn status_text(status: u32) -> &'static str {
    match status {
        1 => "local length error",
        4 => "local protection error",
        5 => "the connection has ended",
        9 => "the peer found the request invalid",
        10 => "the peer refused the memory key",
        12 => "the peer does not acknowledge",
        13 => "the peer had no receive posted",
        _ => "see ibv_wc_status",
    }
}

/// Converts the result of a function of the table.
pub(crate) fn checked(what: &'static str, result: i32) -> Result<usize, VerbsError> {
    usize::try_from(result).map_err(|_| VerbsError::Call { what, source: io::Error::from_raw_os_error(-result) })
}
