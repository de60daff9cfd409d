//! Prometheus's text format.

use std::collections::BTreeMap;
use std::fmt::Display;

use forebay_wire::metrics::{Kind, Metric};
use forebay_wire::stats::{LATENCY_BOUNDS_US, Latencies};

/// The reply to one scrape. Samples may be added in any order.
#[derive(Debug, Default)]
pub struct Page {
    families: BTreeMap<&'static str, String>,
}

impl Page {
    /// Adds a sample of a counter or gauge. Label values may be any text.
    pub fn add(&mut self, metric: Metric, labels: &[(&str, &str)], value: impl Display) {
        self.line(metric, "", labels, value);
    }

    /// Adds the samples of a histogram.
    pub fn add_latencies(&mut self, metric: Metric, labels: &[(&str, &str)], latencies: &Latencies) {
        let seconds = |us: u64| us as f64 / 1e6;
        let mut count = 0;
        for (bucket, more) in latencies.buckets.iter().enumerate() {
            count += more;
            let bound = LATENCY_BOUNDS_US.get(bucket).map_or_else(|| "+Inf".to_owned(), |us| seconds(*us).to_string());
            let mut labels = labels.to_vec();
            labels.push(("le", bound.as_str()));
            self.line(metric, "_bucket", &labels, count);
        }
        self.line(metric, "_sum", labels, seconds(latencies.sum_us));
        self.line(metric, "_count", labels, count);
    }

    /// Returns the page as text.
    pub fn into_text(self) -> String {
        self.families.into_values().collect()
    }

    fn line(
        &mut self,
        Metric { name, kind, help }: Metric,
        suffix: &str,
        labels: &[(&str, &str)],
        value: impl Display,
    ) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let text = self.families.entry(name).or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        let pairs: Vec<String> = labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escape(text))).collect();
        let labels = if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
        text.push_str(&format!("{name}{suffix}{labels} {value}\n"));
    }
}

/// Escapes a label value. Control characters for which the format has no escape become visible text.
fn escape(text: &str) -> String {
    let one = |c: char| match c {
        '\\' | '"' | '\n' => c.escape_default().to_string(),
        c if c.is_control() => format!("\\{}", c.escape_default()),
        c => c.to_string(),
    };
    text.chars().map(one).collect()
}
