//! Typed status, health rules, metrics, the REST API and the dashboard.
