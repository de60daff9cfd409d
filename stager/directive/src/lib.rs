//! The parser for `#FOREBAY` lines in job scripts and for the text of `--forebay=`.
//!
//! Parsing yields [`Directives`], or a [`DirectiveError`] with the line, the column, the nearest known word and a
//! remedy. [`warnings`] names valid text that is probably a mistake. The crate also prints directives and expands `%`
//! substitutions. It performs no I/O.
//!
//! No input causes a panic, printed directives parse to the same value, sizes and durations are exact, and unknown or
//! unsupported words are rejected, never ignored. The vocabulary is a table in [`grammar`], because `job_submit.lua` is
//! generated from the same rules.
//!
//! ```
//! use forebay_directive::Directives;
//! let script = "#!/bin/bash\n#FOREBAY in s3://org/set/ as=set\n#FOREBAY scratch capacity=2GiB\nsrun true\n";
//! let directives = Directives::parse(script, "").unwrap();
//! assert_eq!(directives.inputs[0].name, "set");
//! assert_eq!(directives.scratch[0].capacity_bytes, Some(2 << 30));
//! ```
#![forbid(unsafe_code)]

mod choice;
mod error;
pub mod grammar;
pub mod lookalike;
pub mod mark;
mod option;
mod parse;
mod pattern;
mod pattern_list;
mod print;
mod scan;
mod statement;
mod target;
mod value;
mod warning;

pub use choice::{Commit, Conflict, Gate, Notify, OnError, Ready, Version, When};
pub use error::{Code, DirectiveError, ExpandError, ValueError};
pub use option::{join_options, option_in_script};
pub use parse::has_statements;
pub use pattern::matches as pattern_matches;
pub use pattern_list::parse as pattern_list;
pub use statement::{Checkpoint, Directives, Input, Options, Output, Scratch, WorkspaceUse};
pub use target::{Place, ScratchPath, Substitutions, Uri, expand, split_snapshot};
pub use value::{
    DURATION_UNITS, MAX_CAPACITY_BYTES, MAX_DURATION_S, UNITS, check_name, env_name, parse_capacity, parse_duration_s,
    parse_size_bytes, print_duration, print_size,
};
pub use warning::{Warning, warnings};
