//! `forebay fs rewrap`: wraps data keys with the current master key.

use anyhow::Context;
use forebay_admin::replies::access::Rewrapped;
use forebay_wire::access::AccessChange;
use forebay_wire::cluster::AdminRequest;

use crate::connect::Connection;
use crate::output::Output;

pub async fn run(connection: &Connection, mut names: Vec<String>, output: &Output) -> anyhow::Result<()> {
    let cluster = crate::access::connect(connection).await?;
    if names.is_empty() {
        let policy = crate::access::policy(&cluster).await?;
        names.extend(policy.filesystems.iter().filter(|fs| !fs.keys.is_empty()).map(|fs| fs.name.clone()));
    }
    for name in &names {
        let change = AdminRequest::Access(AccessChange::Rewrap { fs: name.clone(), keys: Vec::new() });
        cluster.administer(change).await.with_context(|| format!("filesystem '{name}' still has its old wrapping"))?;
    }
    let text = match names.is_empty() {
        true => "no filesystem is encrypted".to_owned(),
        false => format!("wrapped the keys of {}; earlier uploads still need the old master key", names.join(", ")),
    };
    output.print_line(&Rewrapped { filesystems: names }, || text);
    Ok(())
}
