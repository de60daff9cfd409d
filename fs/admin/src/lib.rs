//! Typed status, health rules, metrics, the operations of administrators, the REST API and the dashboard.

pub mod activity;
pub mod alerts;
pub mod api;
pub mod dashboard;
pub mod diags;
pub mod events;
pub mod monitor;
pub mod operations;
pub mod organizations;
pub mod rates;
pub mod replies;
pub mod status;
pub mod upgrade;
pub mod webhook;
