//! `forebay selftest`: prints each node's result.

use std::collections::BTreeMap;

use forebay_admin::operations::Connection;
use forebay_admin::operations::selftest::{NodeResult, Selftest};

use crate::output::{Output, bytes, table};

pub async fn run(connection: &Connection, test: Selftest, output: &Output) -> anyhow::Result<()> {
    let row = |it: &NodeResult| {
        let [write, read] = [it.write_bytes_per_sec, it.read_bytes_per_sec].map(|rate| format!("{}/s", bytes(rate)));
        let verdict = if it.is_outlier { "SLOW: below half of the median" } else { "ok" };
        vec![it.node.clone(), write, read, it.transport.unwrap_or("-").into(), verdict.into()]
    };
    output.show(test.run(connection).await?, |nodes| {
        let heading = ["NODE", "WRITE", "READ", "PATH", "RESULT"].map(str::to_owned).to_vec();
        let mut text = table(&std::iter::once(heading).chain(nodes.iter().map(row)).collect::<Vec<_>>());
        let mut by_reason = BTreeMap::<&str, Vec<&str>>::new();
        for it in nodes.iter() {
            it.rdma_unused.iter().for_each(|reason| by_reason.entry(reason).or_default().push(&it.node));
        }
        for (reason, names) in by_reason {
            text = format!("{}\nRDMA is not used by {}: {reason}\n", text.trim_end(), names.join(","));
        }
        text
    });
    Ok(())
}
