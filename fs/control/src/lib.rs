//! The control sockets of the stager and of a node's mount: their messages, which are JSON lines, and the stager's
//! blocking [`client`].
//!
//! They are apart from `forebay-wire`, so that a change to them does not compile the client and the host again. The
//! SPANK plugin and the hooks link this crate, so it uses no async runtime.
#![forbid(unsafe_code)]

pub mod client;
pub mod dataset;
pub mod node;
pub mod reached;
pub mod remote;
pub mod stager;
pub mod text;
pub mod user;
pub mod view;
pub mod workspace;
