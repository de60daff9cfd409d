//! A program that uses what release 0.3.0 added to 0.2.0. Never edit these modules to make them compile.

mod client;
mod directive;
mod errors;
mod site_config;
mod types;
