//! Reads the `*.paths` reports that nodes leave beside their marks, at a job's first error and when they detach it.

use std::collections::BTreeMap;

use forebay_client::ClientError;
use forebay_control::node::PathReport;
use forebay_types::Cred;

use crate::core::add_report;
use crate::forebay_fs::calls::Calls;

/// Maximum number of bytes read from one report.
const REPORT_MAX_BYTES: u32 = 64 << 10;

/// Sums the reports in each directory of marks of a job. A report that does not parse is left out.
pub(super) async fn read(calls: &Calls, path: &str) -> Result<BTreeMap<String, PathReport>, ClientError> {
    let mut sums = BTreeMap::new();
    let Some(nodes) = calls.find(path).await? else { return Ok(sums) };
    for marks in calls.fs.list(&Cred::ROOT, nodes.ino).await? {
        let entries = calls.fs.list(&Cred::ROOT, marks.ino).await?;
        for file in entries.iter().filter(|entry| entry.name.ends_with(b".paths")) {
            // A report can tell of lost work, so a failed read must not count as no report.
            let json = calls.fs.read_all(file.ino, REPORT_MAX_BYTES).await?;
            let Ok(report) = serde_json::from_slice::<PathReport>(&json) else {
                tracing::info!(path, file = %String::from_utf8_lossy(&file.name), "a node's path report is unreadable");
                continue;
            };
            add_report(sums.entry(String::from_utf8_lossy(&marks.name).into_owned()).or_default(), &report);
        }
    }
    Ok(sums)
}
