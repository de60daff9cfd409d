//! Stands in for the link `forebay-s3`.

#[path = "../link.rs"]
mod link;

use link::main;
