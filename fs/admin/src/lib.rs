//! Typed status, health rules, metrics, the REST API and the dashboard.

pub mod activity;
pub mod alerts;
pub mod dashboard;
pub mod diags;
pub mod events;
pub mod rates;
pub mod status;
pub mod webhook;
