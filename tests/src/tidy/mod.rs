//! Source tree rules that the compiler does not check. Each finding gives the file, the line and the fix.
//!
//! A rule is a function from the [`Tree`] to [`Finding`]s. It reads no files itself, so its tests can plant violations
//! in an in-memory tree.

mod arrows;
mod client;
mod files;
mod licences;
mod links;
mod names;
mod purity;
mod readme;
mod tree;

pub use arrows::check as arrows;
pub use client::check as client;
pub use files::{check as files, long as long_files};
pub use licences::check as licences;
pub use links::{check as links, error_codes};
pub use names::check as names;
pub use purity::check as purity;
pub use readme::check as readme;
pub use tree::{File, Finding, Tree};

#[cfg(test)]
#[path = "planted_tests.rs"]
mod tests;
