//! Stands in for the link `forebay-stagerd`.

#[path = "../link.rs"]
mod link;

use link::main;
