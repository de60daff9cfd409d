//! Storage I/O of a host.
//!
//! [`kv`] implements the key-value trait on RocksDB, and [`drive`] runs the drive core on files or block devices.
//! Neither interprets the keys or chunks that it stores.

pub mod drive;
pub mod kv;
