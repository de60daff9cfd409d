//! `forebay-site`. It belongs to this package so that one `cargo install` gives every program.

use forebay_site_config::program::main;
