//! A program written for release 0.1.0. Never edit these modules to make them compile.

mod client;
mod directive;
mod filesystem;
mod site_config;
mod types;
