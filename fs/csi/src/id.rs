//! The ids of volumes.

use crate::status::{Result, status};

/// The directory of the volumes that the controller creates, below the filesystem's root.
pub const VOLUMES: &str = "volumes";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeId {
    /// A name in [`VOLUMES`].
    Created(String),
    /// Any path, without its first slash. It is never changed or deleted.
    Static(String),
}

/// Checks the name of a volume or a snapshot.
pub fn check_name(name: &str) -> Result<&str> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    match is_plain && name.len() <= 128 && name.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        true => Ok(name),
        false => Err(status!(
            InvalidArgument,
            "{name:?} is no name: use 1 to 128 letters, digits, '-', '_' and '.'; a path starts with '/'"
        )),
    }
}

impl VolumeId {
    pub fn parse(id: &str) -> Result<Self> {
        let Some(path) = id.strip_prefix('/') else { return Ok(Self::Created(check_name(id)?.into())) };
        let names: Vec<&str> = path.split('/').filter(|name| !name.is_empty()).collect();
        match names.iter().any(|name| matches!(*name, "." | "..") || name.contains('\0')) {
            true => Err(status!(InvalidArgument, "the volume {id:?} has '.' or '..' in its path: give the plain path")),
            false => Ok(Self::Static(names.join("/"))),
        }
    }

    /// Its path below the filesystem's root; empty for the root.
    pub fn path(&self) -> String {
        match self {
            Self::Created(name) => format!("{VOLUMES}/{name}"),
            Self::Static(path) => path.clone(),
        }
    }
}

#[cfg(test)]
#[path = "id_tests.rs"]
mod tests;
