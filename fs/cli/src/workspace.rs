//! `forebay workspace`: directories with a size and a lifetime, through the stager.

use clap::{Args, Subcommand};
use forebay_admin::operations::Connection;
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_control::text::short_duration;
use forebay_control::workspace::{Share, ShareAccess, WorkspaceChange, WorkspaceRequest, WorkspaceStatus};
use forebay_program::console::printable;

use crate::output::{Output, bytes, table};

#[derive(Subcommand)]
pub enum Command {
    /// Create a workspace, and print its path.
    Create {
        #[command(flatten)]
        target: Target,
        /// The most that it may hold, as in 500GiB.
        #[arg(long, value_parser = forebay_admin::operations::values::size)]
        size: u64,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// List your workspaces and those that are shared with you; root sees all.
    List,
    /// Let a workspace expire later, or change its size.
    Extend {
        #[command(flatten)]
        target: Target,
        /// The most that it may hold from now on.
        #[arg(long, value_parser = forebay_admin::operations::values::size)]
        size: Option<u64>,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Let another user or a group read a workspace, or write it too.
    Share {
        #[command(flatten)]
        target: Target,
        /// The user who gets access.
        #[arg(long, required_unless_present = "group", conflicts_with = "group")]
        user: Option<String>,
        /// The group that gets access.
        #[arg(long)]
        group: Option<String>,
        /// Allow writing.
        #[arg(long, conflicts_with = "remove")]
        write: bool,
        /// End the access instead.
        #[arg(long)]
        remove: bool,
    },
    /// Let a workspace expire now. It can be restored during the site's grace period.
    Delete {
        #[command(flatten)]
        target: Target,
        /// Remove its files at once. This cannot be undone.
        #[arg(long)]
        purge: bool,
    },
    /// Bring back a workspace that has expired or was deleted.
    Restore {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        lifetime: Lifetime,
    },
    /// Copy a source of a cold tier into a new directory of a workspace, and wait for it.
    In {
        #[command(flatten)]
        target: Target,
        /// The source, as in an `in` directive.
        url: String,
        /// The new directory [default: the last component of the source].
        #[arg(long)]
        path: Option<String>,
    },
    /// Deliver a workspace to a cold tier, and wait for it.
    Out {
        #[command(flatten)]
        target: Target,
        /// The destination, as in an `out` directive.
        url: String,
        /// Deliver only this file or directory.
        #[arg(long, default_value = "", hide_default_value = true)]
        path: String,
        /// Also replace objects that did not come from this workspace.
        #[arg(long)]
        overwrite: bool,
    },
    /// Have a workspace delivered when it expires. Its files are not removed before that.
    Archive {
        #[command(flatten)]
        target: Target,
        /// The destination, or none.
        url: String,
    },
}

#[derive(Args)]
pub struct Target {
    /// The workspace's name.
    name: String,
    /// Its owner, if that is not you: one of your groups, as in @lab. Root can also name a user.
    #[arg(long, value_name = "@GROUP|USER")]
    owner: Option<String>,
}

#[derive(Args)]
pub struct Lifetime {
    /// How long from now it lasts, as in 12h or 30d [default: the site's].
    #[arg(long = "lifetime", value_name = "DURATION", value_parser = forebay_admin::operations::values::duration)]
    seconds: Option<u64>,
}

fn request(command: Command) -> WorkspaceRequest {
    let (Target { name, owner }, change) = match command {
        Command::List => return WorkspaceRequest::List,
        Command::Create { target, size, lifetime } => {
            (target, WorkspaceChange::Create { size_bytes: size, lifetime_s: lifetime.seconds })
        }
        Command::Extend { target, size, lifetime } => {
            (target, WorkspaceChange::Extend { size_bytes: size, lifetime_s: lifetime.seconds })
        }
        Command::Share { target, user, group, write, remove } => {
            let access = match (remove, write) {
                (true, _) => ShareAccess::None,
                (false, false) => ShareAccess::Read,
                (false, true) => ShareAccess::Write,
            };
            let is_group = group.is_some();
            (target, WorkspaceChange::Share(Share { name: user.or(group).unwrap_or_default(), is_group, access }))
        }
        Command::In { target, url, path } => {
            let path = path.unwrap_or_else(|| url.trim_end_matches('/').rsplit('/').next().unwrap_or_default().into());
            (target, WorkspaceChange::In { url, path })
        }
        Command::Out { target, url, path, overwrite } => (target, WorkspaceChange::Out { path, url, overwrite }),
        Command::Archive { target, url } => (target, WorkspaceChange::Archive { url: (url != "none").then_some(url) }),
        Command::Delete { target, purge } => (target, WorkspaceChange::Delete { purge }),
        Command::Restore { target, lifetime } => (target, WorkspaceChange::Restore { lifetime_s: lifetime.seconds }),
    };
    WorkspaceRequest::Change { owner, name, change }
}

pub fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    let (creates, purges) =
        (matches!(command, Command::Create { .. }), matches!(command, Command::Delete { purge: true, .. }));
    let resizes = matches!(command, Command::Extend { size: Some(_), .. });
    let workspaces = match connection.stager()?.call(StagerRequest::Workspace(request(command)))? {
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
