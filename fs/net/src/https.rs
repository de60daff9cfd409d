//! What the HTTPS servers share: serving a certificate, and limiting connections.

mod certificate;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

pub use self::certificate::{Certificate, CertificateError};

/// The open connections of each address.
#[derive(Clone)]
pub struct Connections {
    open: Arc<Mutex<HashMap<IpAddr, usize>>>,
    total: usize,
    per_address: usize,
}

/// One counted connection.
pub struct Slot(Connections, IpAddr);

impl Connections {
    /// Admits this many connections, and this many of them from one address.
    pub fn new(total: usize, per_address: usize) -> Self {
        Self { open: Arc::default(), total, per_address }
    }

    /// Counts a connection until the result is dropped. Returns `None` if it is over a limit.
    pub fn admit(&self, address: IpAddr) -> Option<Slot> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = open.get(&address).is_some_and(|count| *count >= self.per_address);
        if is_full || open.values().sum::<usize>() >= self.total {
            return None;
        }
        *open.entry(address).or_default() += 1;
        Some(Slot(self.clone(), address))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.0.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count @ 2..) = open.remove(&self.1) {
            open.insert(self.1, count - 1);
        }
    }
}

#[cfg(test)]
#[path = "https_tests.rs"]
mod tests;
