//! Stands in for the link `forebay-csi`.

#[path = "../link.rs"]
mod link;

use link::main;
