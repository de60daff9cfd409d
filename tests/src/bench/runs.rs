//! Summarises several runs of the benchmark, or rounds of a group, as the median and the range of each figure.
//!
//! A ratio is computed within each run or round, because the machine's speed drifts between them.

use std::fmt::Write;

use serde::Serialize;

use super::report::{Figure, Measured, shown};

/// One figure of several runs, and a line of the JSON output.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Summary {
    /// The figure, with the median as its value.
    #[serde(flatten)]
    median: Figure,
    /// The values in the order of the runs. A run that failed before this figure has none.
    runs: Vec<f64>,
}

/// Combines the figures that have the same metric and label.
pub fn summarise(figures: impl IntoIterator<Item = Figure>) -> Vec<Summary> {
    let mut all: Vec<Summary> = Vec::new();
    for figure in figures {
        match all
            .iter_mut()
            .find(|Summary { median, .. }| median.metric == figure.metric && median.label == figure.label)
        {
            Some(summary) => summary.runs.push(figure.value),
            None => all.push(Summary { runs: vec![figure.value], median: figure }),
        }
    }
    for summary in &mut all {
        summary.median.value = median(summary.runs.iter().copied());
    }
    all
}

/// Returns each metric's median over the rounds, and its range as `METRIC_lowest` and `METRIC_highest`.
pub fn of_rounds(rounds: impl IntoIterator<Item = Vec<Measured>>) -> Vec<Measured> {
    let mut rest: Vec<Measured> = rounds.into_iter().flatten().collect();
    let mut found = Vec::new();
    while let Some(first) = rest.first().cloned() {
        let values = sorted(rest.extract_if(.., |one| one.metric == first.metric).map(|one| one.value));
        let all =
            [("", median(values.iter().copied())), ("_lowest", values[0]), ("_highest", values[values.len() - 1])];
        found.extend(all.map(|(suffix, value)| Measured {
            metric: format!("{}{suffix}", first.metric),
            value,
            ..first
        }));
    }
    found
}

/// Formats one row for each figure.
pub fn table(all: &[Summary]) -> String {
    let width = all.iter().map(|summary| summary.median.metric.len()).max().unwrap_or_default();
    let mut text = String::new();
    let mut row = |[metric, label, median, low, high, runs, unit]: [&str; 7]| {
        writeln!(text, "{metric:<width$} {label:<16} {median:>12} {low:>12} {high:>12} {runs:>5}  {unit}")
            .expect("writing to a string");
    };
    row(["metric", "label", "median", "lowest", "highest", "runs", "unit"]);
    for summary in all {
        let (Figure { metric, unit, label, value }, values) = (&summary.median, sorted(summary.runs.iter().copied()));
        let [median, low, high] = [*value, values[0], values[values.len() - 1]].map(shown);
        row([metric, label, &median, &low, &high, &values.len().to_string(), unit]);
    }
    text
}

/// The median of one or more values.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let values = sorted(values);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}

fn sorted(values: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values
}

#[cfg(test)]
#[path = "runs_tests.rs"]
mod tests;
