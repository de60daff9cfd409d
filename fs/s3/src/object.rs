//! The requests about one object.

pub mod conditions;
pub mod copy;
pub mod delete;
mod download;
pub mod get;
pub mod put;
pub mod tags;
