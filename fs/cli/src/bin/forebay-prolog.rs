//! `forebay-prolog`. It belongs to this package so that one `cargo install` gives every program.

use forebay_prolog::main;
