//! A job's traffic by data path: sums the nodes' reports and formats them for the job report.

use forebay_control::node::PathReport;
use forebay_control::stager::JobPaths;
use forebay_control::text::short_size;
use forebay_program::console::printable;

use crate::core::record::Record;

/// Adds a report to a sum. If reports give different reasons why a path was unused, the first is kept.
pub fn add_report(sum: &mut PathReport, report: &PathReport) {
    sum.bytes = sum.bytes.plus(report.bytes);
    sum.close_error = sum.close_error.take().or_else(|| report.close_error.clone());
    sum.loss = sum.loss.take().or_else(|| report.loss.clone());
    for (path, reason) in &report.unused {
        sum.unused.entry(path.clone()).or_insert_with(|| reason.clone());
    }
}

/// The sum over all nodes and attempts.
pub(in crate::core) fn total(record: &Record) -> JobPaths {
    let mut sum = PathReport::default();
    for report in record.run.paths.values() {
        add_report(&mut sum, report);
    }
    JobPaths { bytes: sum.bytes, unused: sum.unused }
}

/// The lines of the text report.
pub(in crate::core) fn lines(paths: &JobPaths) -> Vec<String> {
    let report = PathReport { bytes: paths.bytes, unused: paths.unused.clone(), ..PathReport::default() };
    report.lines(short_size).iter().map(|line| format!(" {}", printable(line))).collect()
}
