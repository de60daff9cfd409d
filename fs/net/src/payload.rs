//! The bulk data of an outgoing frame.

use bytes::Bytes;
use forebay_direct::BufferPool;

/// Data that is sent from where it lies, and received as one buffer.
#[derive(Clone, Debug)]
pub enum Payload {
    /// One buffer, which needs no list.
    One(Bytes),
    /// Consecutive buffers.
    Many(Vec<Bytes>),
}

impl From<Bytes> for Payload {
    fn from(buffer: Bytes) -> Self {
        Self::One(buffer)
    }
}

impl Payload {
    pub(crate) fn buffers(&self) -> &[Bytes] {
        match self {
            Self::One(buffer) => std::slice::from_ref(buffer),
            Self::Many(buffers) => buffers,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.buffers().iter().map(Bytes::len).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The data as one range of memory, which an RDMA request needs. Several buffers are copied into the pool.
    pub(crate) fn contiguous(&self) -> Bytes {
        if let [one] = self.buffers() {
            return one.clone();
        }
        let mut all = BufferPool::global().take(self.len());
        self.buffers().iter().for_each(|buffer| all.extend_from_slice(buffer));
        BufferPool::global().count_copy(all.len());
        all.freeze()
    }
}
