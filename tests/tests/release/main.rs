//! What a release ships, and upgrades from earlier releases.

mod library;
mod load;
mod minimal_host;
mod packages;
mod readme;
mod rolling;
mod stores;
