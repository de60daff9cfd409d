//! The I/O traits that Forebay's pure cores depend on.
//!
//! Each trait exposes only what a core needs, so that tests can substitute a fake. The real implementations are in the
//! crates that perform I/O, such as `storage`.
#![forbid(unsafe_code)]

pub mod kv;

pub use kv::{Batch, Durability, Key, Kv, KvError, MemoryKv, Pair, Prefixed, Visitor};
