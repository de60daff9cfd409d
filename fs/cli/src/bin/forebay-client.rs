//! Stands in for the link `forebay-client`.

#[path = "../link.rs"]
mod link;

use link::main;
