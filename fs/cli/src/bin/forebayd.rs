//! Stands in for the link `forebayd`.

#[path = "../link.rs"]
mod link;

use link::main;
