//! Runs the programs of this package other than the command line.

mod epilog;
#[path = "../../../../prolog/hook/tests/fake_daemon/mod.rs"]
mod fake_daemon;
mod names;
mod prolog;
mod site;
mod site_install;
