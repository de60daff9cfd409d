//! What administrators do to a cluster. The command line and the REST API both call these operations.
//!
//! An [`Operation`] is a struct of its inputs. It derives its parser and its help from `clap`, so a flag of the command
//! and a field of the route are checked by the same code. It prints no result: it returns one of the [`crate::replies`],
//! which the command line formats and the API sends. [`exit`] maps its errors to exit codes.

pub mod access;
pub mod cluster;
mod connection;
pub mod dataset;
mod error;
pub mod exit;
pub mod filesystem;
pub mod job;
pub mod link;
pub mod selftest;
mod sessions;
pub mod snapshot;
mod task;
pub mod tier;
pub mod values;
pub mod workspace;

use indicatif::{HumanBytes, ProgressBar};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::connection::{Connection, ConnectionFlags, client_name};
pub use self::error::{Refused, UsageError, invalid};
pub use self::sessions::Sessions;
use crate::events::Category;

/// The inputs of an operation. Run it with [`Connection::perform`].
pub trait Operation: clap::Args {
    /// Its result.
    type Reply: Serialize + JsonSchema;

    /// Carries it out. It may block its thread, as for a call to the stager.
    fn run(&self, connection: &Connection) -> impl Future<Output = anyhow::Result<Self::Reply>>;

    /// The category of its event, for a change that neither the cluster group nor the stager records.
    fn event(&self) -> Option<Category> {
        None
    }
}

/// What starts operations: the command line or the API. The defaults are for a caller who only gets the reply.
pub trait Frontend: Send + Sync {
    /// The command for the event log, without the program's name and without secrets.
    fn command(&self) -> String;

    /// The name that events show before `user@node`.
    fn acts_for(&self) -> Option<String>;

    /// The name and id of the user whom operations are confined to. They then have no key, and go through the stager.
    fn user(&self) -> Option<(String, u32)> {
        None
    }

    /// Returns a progress bar for bytes.
    fn progress_bar(&self) -> ProgressBar {
        ProgressBar::hidden()
    }

    /// Shows what an operation is waiting for.
    fn notice(&self, _text: &str) {}

    /// Shows `warning`, and returns whether the caller then confirms it with the name of the filesystem.
    fn confirm(&self, _warning: &str, _filesystem: &str) -> anyhow::Result<bool> {
        Ok(false)
    }
}

/// Formats a byte count with binary units.
pub fn bytes(n: u64) -> String {
    HumanBytes(n).to_string()
}

#[cfg(test)]
#[path = "operations_tests.rs"]
mod tests;
