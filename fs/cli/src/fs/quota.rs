//! `forebay fs quota`: manages the quotas of users, groups, jobs and directories.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::filesystem::quota::{List, Set, Unset};
use forebay_admin::replies::filesystems::QuotaUsage;

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    Set(Set),
    Unset(Unset),
    List(List),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Set(set) => {
            let reply = connection.perform(&set).await?;
            output.print_line(&reply, || match reply.counted.filter(|_| set.is_of_directory()) {
                Some(counted) => format!("{} is limited; {counted} files and directories count for it", reply.owner),
                None => format!("{} is limited", reply.owner),
            });
        }
        Command::Unset(unset) => {
            let reply = connection.perform(&unset).await?;
            output.print_line(&reply, || format!("removed the quota of {}", reply.owner));
        }
        Command::List(list) => output.show(connection.perform(&list).await?, |rows| as_text(rows)),
    }
    Ok(())
}

fn as_text(rows: &[QuotaUsage]) -> String {
    if rows.is_empty() {
        return "no limits yet: set one with 'forebay fs quota set'".into();
    }
    let heading = ["OWNER", "USED", "SAVED", "SOFT", "HARD", "FILES", "SOFT", "HARD", ""].map(str::to_owned).to_vec();
    table(&std::iter::once(heading).chain(rows.iter().map(cells)).collect::<Vec<_>>())
}

fn cells(row: &QuotaUsage) -> Vec<String> {
    let limits = row.limits.as_ref();
    let size = |limit: Option<u64>| limit.map_or_else(|| "-".into(), bytes);
    let count = |limit: Option<u64>| limit.map_or_else(|| "-".into(), |n| n.to_string());
    let remark = match limits {
        _ if row.is_changing => "changing",
        Some(_) if !row.complete => "incomplete: set it again",
        Some(_) if row.bytes_over_soft_since.or(row.files_over_soft_since).is_some() => "over its soft limit",
        _ => "",
    };
    vec![
        row.owner.clone(),
        bytes(row.used_bytes),
        bytes(row.saved_bytes),
        size(limits.and_then(|limits| limits.soft_bytes)),
        size(limits.and_then(|limits| limits.hard_bytes)),
        row.used_files.to_string(),
        count(limits.and_then(|limits| limits.soft_files)),
        count(limits.and_then(|limits| limits.hard_files)),
        remark.into(),
    ]
}
