//! The benchmark report: each filesystem's results in adjacent columns, with ratios.
//!
//! A ratio above 1 always means that Forebay is better, whether the metric is higher-is-better or lower-is-better. The
//! machine may have other load, so ratios matter more than absolute values.

use std::fmt::Write;

use serde::Serialize;

use super::fio;
use super::fuse::Fuse;
use super::ours::Ours;
use super::place::Local;
use super::quorum;

const RATIO: &str = "ratio";
const RATIO_BEST_PEER: &str = "ratio_best_peer";
const RATIO_LIMIT: &str = "ratio_limit";

/// Labels of the ceilings, which no filesystem can beat on this machine.
const LIMITS: [&str; 4] = [Fuse::LABEL, Fuse::FAR, fio::DRIVES, quorum::LABEL];
/// The other labels that are not baselines, meaning not filesystems that a site could use instead.
const NO_PEERS: [&str; 3] = [Ours::LABEL, Ours::ONE_HOST, Local::LABEL];

/// Prefixes of metric names, each with its spelling in release 0.1.0. The JSON output has both.
const RENAMED: [(&str, &str); 2] =
    [("seq_read_1m_cached", "seq_read_1m_warm"), ("small_read_cached", "small_read_warm")];

/// Computes one ratio of a row, if the row has the values for it.
type Ratio = fn(&Row) -> Option<f64>;

/// The kind of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A rate: higher is better.
    Rate,
    /// A time: lower is better.
    Time,
    /// Resource usage: lower is better.
    Cost,
}

/// One result for one filesystem.
#[derive(Clone, Debug, PartialEq)]
pub struct Measured {
    /// The metric's name.
    pub metric: String,
    /// The unit of `value`.
    pub unit: &'static str,
    /// Whether it is a rate, a time or a cost.
    pub kind: Kind,
    /// The measured value.
    pub value: f64,
}

impl Measured {
    /// Creates a rate result.
    pub fn rate(metric: impl Into<String>, unit: &'static str, value: f64) -> Self {
        Measured { metric: metric.into(), unit, kind: Kind::Rate, value }
    }

    /// Creates a time result.
    pub fn time(metric: impl Into<String>, unit: &'static str, value: f64) -> Self {
        Measured { metric: metric.into(), unit, kind: Kind::Time, value }
    }

    /// Creates a cost result.
    pub fn cost(metric: impl Into<String>, unit: &'static str, value: f64) -> Self {
        Measured { metric: metric.into(), unit, kind: Kind::Cost, value }
    }
}

/// A line of the JSON output.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figure {
    /// The metric's name.
    pub metric: String,
    /// The unit of `value`.
    pub unit: &'static str,
    /// The filesystem (`forebay`, `local` or a baseline), or one of the ratios: `ratio` (Forebay to local),
    /// `ratio_best_peer`, or `ratio_limit` (to the lowest of the FUSE, TCP, drive and replicated-log ceilings).
    pub label: &'static str,
    /// The measured value or the ratio.
    pub value: f64,
}

/// All results, one row per metric.
#[derive(Debug, Default)]
pub struct Report {
    rows: Vec<Row>,
    labels: Vec<&'static str>,
}

#[derive(Debug)]
struct Row {
    metric: String,
    unit: &'static str,
    kind: Kind,
    values: Vec<(&'static str, f64)>,
}

impl Report {
    /// Adds the results of one filesystem.
    pub fn add(&mut self, label: &'static str, measured: Vec<Measured>) {
        if !self.labels.contains(&label) {
            self.labels.push(label);
        }
        for Measured { metric, unit, kind, value } in measured {
            match self.rows.iter_mut().find(|row| row.metric == metric) {
                Some(row) => row.values.push((label, value)),
                None => self.rows.push(Row { metric, unit, kind, values: vec![(label, value)] }),
            }
        }
    }

    /// Returns all results and their ratios, grouped by metric.
    pub fn figures(&self) -> Vec<Figure> {
        let figures = |row: &Row| {
            let figure = |unit, label, value| Figure { metric: row.metric.clone(), unit, label, value };
            let mut all: Vec<Figure> =
                row.values.iter().map(|&(label, value)| figure(row.unit, label, value)).collect();
            all.extend(row.ratio().map(|ratio| figure("x", RATIO, ratio)));
            all.extend(row.ratio_best_peer().map(|ratio| figure("x", RATIO_BEST_PEER, ratio)));
            all.extend(row.ratio_limit().map(|ratio| figure("x", RATIO_LIMIT, ratio)));
            if let Some((new, old)) = RENAMED.iter().find(|(new, _)| row.metric.starts_with(new)) {
                let metric = row.metric.replacen(new, old, 1);
                all.extend(all.clone().into_iter().map(|figure| Figure { metric: metric.clone(), ..figure }));
            }
            all
        };
        self.rows.iter().flat_map(figures).collect()
    }

    /// Formats two human-readable tables: performance, then costs.
    pub fn tables(&self) -> String {
        let (costs, speeds): (Vec<&Row>, Vec<&Row>) = self.rows.iter().partition(|row| row.kind == Kind::Cost);
        let tables = [("metric", speeds), ("cost", costs)].map(|(title, rows)| self.table(title, &rows));
        tables.into_iter().flatten().collect::<Vec<_>>().join("\n")
    }

    /// Formats one table, omitting empty columns. Returns `None` if there are no rows.
    fn table(&self, title: &str, rows: &[&Row]) -> Option<String> {
        let labels: Vec<&str> =
            self.labels.iter().copied().filter(|label| rows.iter().any(|row| row.value(label).is_some())).collect();
        let width = rows.iter().map(|row| row.metric.len()).max()?.max(title.len());
        let ratios: [(&str, Ratio); 3] =
            [(RATIO, Row::ratio), (RATIO_BEST_PEER, Row::ratio_best_peer), (RATIO_LIMIT, Row::ratio_limit)];
        let ratios: Vec<_> = ratios.into_iter().filter(|(_, of)| rows.iter().any(|row| of(row).is_some())).collect();
        let mut text = format!("{title:<width$}");
        labels.iter().for_each(|label| put(&mut text, 12, label));
        ratios.iter().for_each(|(label, _)| put(&mut text, 16, label));
        for row in rows {
            write!(text, "\n{:<width$}", row.metric).expect("writing to a string");
            for label in &labels {
                put(&mut text, 12, &row.value(label).map_or_else(|| "-".to_owned(), shown));
            }
            for (_, of) in &ratios {
                put(&mut text, 16, &of(row).map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.3}x")));
            }
            write!(text, "  {}", row.unit).expect("writing to a string");
        }
        Some(text + "\n")
    }
}

fn put(text: &mut String, width: usize, word: &str) {
    write!(text, " {word:>width$}").expect("writing to a string");
}

/// Formats a number, with more decimals if it is small.
pub(super) fn shown(value: f64) -> String {
    if value.abs() >= 10.0 { format!("{value:.1}") } else { format!("{value:.3}") }
}

impl Row {
    fn value(&self, label: &str) -> Option<f64> {
        self.values.iter().find(|(of, _)| *of == label).map(|(_, value)| *value)
    }

    fn ratio(&self) -> Option<f64> {
        times_better(self.kind, self.value(Ours::LABEL)?, self.value(Local::LABEL)?)
    }

    fn ratio_limit(&self) -> Option<f64> {
        let ours = self.value(Ours::LABEL)?;
        // The lowest ceiling applies, which gives the highest ratio.
        let limits = LIMITS.iter().filter_map(|limit| self.value(limit));
        limits.filter_map(|limit| times_better(self.kind, ours, limit)).reduce(f64::max)
    }

    fn ratio_best_peer(&self) -> Option<f64> {
        let ours = self.value(Ours::LABEL)?;
        let peers = self.values.iter().filter(|(label, _)| !NO_PEERS.contains(label) && !LIMITS.contains(label));
        // The best baseline gives the lowest ratio.
        peers.filter_map(|&(_, value)| times_better(self.kind, ours, value)).reduce(f64::min)
    }
}

/// How many times better `ours` is than `theirs`. Returns `None` unless both are positive.
fn times_better(kind: Kind, ours: f64, theirs: f64) -> Option<f64> {
    let (better, worse) = if kind == Kind::Rate { (ours, theirs) } else { (theirs, ours) };
    (better > 0.0 && worse > 0.0).then(|| better / worse)
}

#[cfg(test)]
#[path = "report_tests.rs"]
mod tests;
