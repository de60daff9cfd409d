//! Prometheus metrics: the text format, a latency histogram and an HTTP listener. The names are in
//! [`forebay_wire::metrics`].

mod histogram;
mod listener;
mod page;

pub use histogram::Histogram;
pub use listener::MetricsListener;
pub use page::Page;

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
