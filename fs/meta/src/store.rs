//! The read interface beneath a [view](crate::tx::Tx): a replica's store, or a client's copy of delegated rows.

use std::sync::Arc;

use forebay_env::{Kv, KvError, Pair, Visitor};

use crate::error::ShardError;
use crate::record::{Inode, decode};

/// The read methods of a [`Kv`], plus access to decoded inodes, which a client's copy keeps without encoding them.
pub(crate) trait Store {
    /// See [`Kv::get`].
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError>;
    /// See [`Kv::scan`].
    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError>;
    /// See [`Kv::last`].
    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError>;
    /// See [`Kv::visit`].
    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError>;
    /// The decoded inode stored under `key`.
    fn inode(&self, key: &[u8]) -> Result<Option<Arc<Inode>>, ShardError>;
}

impl<K: Kv> Store for K {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Kv::get(self, key)
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        Kv::scan(self, start, end, limit)
    }

    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        Kv::last(self, start, end)
    }

    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError> {
        Kv::visit(self, start, end, visit)
    }

    fn inode(&self, key: &[u8]) -> Result<Option<Arc<Inode>>, ShardError> {
        Kv::get(self, key)?.map(|bytes| decode("inode", &bytes).map(Arc::new)).transpose()
    }
}
