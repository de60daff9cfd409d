//! `forebay workspace`: directories with a size and a lifetime, through the stager.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::workspace::{self as operations, WorkspaceOperation};
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_control::text::short_duration;
use forebay_control::workspace::{Share, ShareAccess, WorkspaceStatus};
use forebay_program::console::printable;

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    Create(operations::Create),
    List(operations::List),
    Extend(operations::Extend),
    Share(operations::Share),
    Delete(operations::Delete),
    Restore(operations::Restore),
    In(operations::In),
    Out(operations::Out),
    Archive(operations::Archive),
}

pub fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    let (creates, purges) =
        (matches!(command, Command::Create(_)), matches!(&command, Command::Delete(it) if it.purge));
    let resizes = matches!(&command, Command::Extend(it) if it.size.is_some());
    let request = match command {
        Command::Create(it) => it.request(),
        Command::List(it) => it.request(),
        Command::Extend(it) => it.request(),
        Command::Share(it) => it.request(),
        Command::Delete(it) => it.request(),
        Command::Restore(it) => it.request(),
        Command::In(it) => it.request(),
        Command::Out(it) => it.request(),
        Command::Archive(it) => it.request(),
    };
    let workspaces = match connection.stager()?.call(StagerRequest::Workspace(request))? {
        StagerReply::Workspaces(workspaces) => workspaces,
        other => {
            let printed = forebay_control::client::print(&other, None);
            forebay_program::message!("forebay: {}", printed.text.trim_end());
            if output.is_json() {
                output.print_json(&printed.json);
            }
            return Ok(printed.exit_code);
        }
    };
    for full in workspaces.iter().filter(|workspace| resizes && workspace.used_bytes > workspace.size_bytes) {
        let (name, used, size) = (printable(&full.name), bytes(full.used_bytes), bytes(full.size_bytes));
        forebay_program::message!(
            "forebay: warning: workspace {name} holds {used}, more than its size of {size}; \
             writes fail until you remove files or give a larger --size"
        );
    }
    output.print(&serde_json::to_value(&workspaces)?, || match &workspaces[..] {
        [created] if creates => printable(&created.path),
        [] if purges => "the workspace is being removed".to_owned(),
        [] => "no workspaces".to_owned(),
        all => {
            let heading = ["NAME", "OWNER", "USED", "SIZE", "STATE", "SHARED", "PATH"].map(str::to_owned).to_vec();
            table(&std::iter::once(heading).chain(all.iter().map(row)).collect::<Vec<_>>())
        }
    });
    Ok(0)
}

fn row(workspace: &WorkspaceStatus) -> Vec<String> {
    let share = |share: &Share| {
        let (kind, mode) =
            (if share.is_group { "@" } else { "" }, if share.access == ShareAccess::Write { "rw" } else { "ro" });
        format!("{kind}{}:{mode}", share.name)
    };
    let shares = workspace.shares.iter().map(share).collect::<Vec<_>>().join(",");
    let verb = if workspace.expired { "expired, removed" } else { "expires" };
    let archive = workspace
        .archive
        .as_ref()
        .map(|url| format!(", {} {url}", if workspace.archived { "archived at" } else { "to be archived at" }));
    let state = match &workspace.archive {
        Some(url) if workspace.expired && !workspace.archived => format!("expired, NOT YET ARCHIVED at {url}"),
        _ => format!("{verb} in {}{}", short_duration(workspace.remaining_s), archive.unwrap_or_default()),
    };
    let cells = [
        workspace.name.clone(),
        workspace.owner.clone(),
        bytes(workspace.used_bytes),
        bytes(workspace.size_bytes),
        state,
        if shares.is_empty() { "-".to_owned() } else { shares },
        if workspace.expired { "-".to_owned() } else { workspace.path.clone() },
    ];
    cells.iter().map(|cell| printable(cell)).collect()
}
