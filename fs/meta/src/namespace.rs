//! Directories, names and permissions.

pub(crate) mod access;
pub(crate) mod acl;
pub(crate) mod dir;
pub(crate) mod frozen;
pub(crate) mod name;
pub(crate) mod sorted;
pub(crate) mod split;
pub(crate) mod tree;
