//! `forebay selftest`: prints each node's result.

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
        table(&std::iter::once(heading).chain(nodes.iter().map(row)).collect::<Vec<_>>())
    });
    Ok(())
}
