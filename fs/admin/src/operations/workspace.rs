//! Manages workspaces, and copies data into and out of them, through the stager.

use clap::Args;
use forebay_control::stager::{StagerReply, StagerRequest};
use forebay_control::workspace::{self, InOptions, ShareAccess, WorkspaceChange, WorkspaceRequest, WorkspaceStatus};

use crate::operations::{Connection, Operation, job, values};

/// An operation on workspaces, which is one request to the stager.
pub trait WorkspaceOperation {
    /// Returns the request.
    fn request(&self) -> WorkspaceRequest;
}

/// Implements [`WorkspaceOperation`] and [`Operation`], given the request of the value `it`.
macro_rules! operation {
    ($name:ident, |$it:pat_param| $request:expr) => {
        impl WorkspaceOperation for $name {
            fn request(&self) -> WorkspaceRequest {
                let $it = self;
                $request
            }
        }

        impl Operation for $name {
            type Reply = Vec<WorkspaceStatus>;

            async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
                match connection.ask_stager(StagerRequest::Workspace(self.request()))? {
                    StagerReply::Workspaces(workspaces) => Ok(workspaces),
                    other => Err(job::refusal(other, "workspaces").into()),
                }
            }
        }
    };
}

#[derive(Args)]
struct Target {
    /// The workspace's name.
    name: String,
    /// Its owner, if that is not you: one of your groups, as in @lab. Root can also name a user.
    #[arg(long, value_name = "@GROUP|USER")]
    owner: Option<String>,
}

impl Target {
    fn change(&self, change: WorkspaceChange) -> WorkspaceRequest {
        WorkspaceRequest::Change { owner: self.owner.clone(), name: self.name.clone(), change }
    }
}

#[derive(Args)]
struct Lifetime {
    /// How long from now it lasts, as in 12h or 30d [default: the site's].
    #[arg(long = "lifetime", value_name = "DURATION", value_parser = values::duration)]
    seconds: Option<u64>,
}

/// Create a workspace, and print its path.
#[derive(Args)]
pub struct Create {
    #[command(flatten)]
    target: Target,
    /// The most that it may hold, as in 500GiB.
    #[arg(long, value_parser = values::size)]
    size: u64,
    #[command(flatten)]
    lifetime: Lifetime,
}

operation!(Create, |it| it
    .target
    .change(WorkspaceChange::Create { size_bytes: it.size, lifetime_s: it.lifetime.seconds }));

/// List your workspaces and those that are shared with you; root sees all.
#[derive(Args)]
pub struct List {}

operation!(List, |_| WorkspaceRequest::List);

/// Let a workspace expire later, or change its size.
#[derive(Args)]
pub struct Extend {
    #[command(flatten)]
    target: Target,
    /// The most that it may hold from now on.
    #[arg(long, value_parser = values::size)]
    pub size: Option<u64>,
    #[command(flatten)]
    lifetime: Lifetime,
}

operation!(Extend, |it| it
    .target
    .change(WorkspaceChange::Extend { size_bytes: it.size, lifetime_s: it.lifetime.seconds }));

/// Let another user or a group read a workspace, or write it too.
#[derive(Args)]
pub struct Share {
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
}

operation!(Share, |it| {
    let access = match (it.remove, it.write) {
        (true, _) => ShareAccess::None,
        (false, false) => ShareAccess::Read,
        (false, true) => ShareAccess::Write,
    };
    let name = it.user.as_ref().or(it.group.as_ref()).cloned().unwrap_or_default();
    it.target.change(WorkspaceChange::Share(workspace::Share { name, is_group: it.group.is_some(), access }))
});

/// Let a workspace expire now. It can be restored during the site's grace period.
#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    target: Target,
    /// Remove its files at once. This cannot be undone.
    #[arg(long)]
    pub purge: bool,
}

operation!(Delete, |it| it.target.change(WorkspaceChange::Delete { purge: it.purge }));

/// Bring back a workspace that has expired or was deleted.
#[derive(Args)]
pub struct Restore {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    lifetime: Lifetime,
}

operation!(Restore, |it| it.target.change(WorkspaceChange::Restore { lifetime_s: it.lifetime.seconds }));

/// Copy a source of a cold tier into a directory of a workspace, or update that copy, and wait for it.
#[derive(Args)]
pub struct In {
    #[command(flatten)]
    target: Target,
    /// The source, as in an `in` directive.
    url: String,
    /// The directory [default: the last component of the source].
    #[arg(long)]
    path: Option<String>,
    /// Copy only files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS")]
    include: Vec<String>,
    /// Skip files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS")]
    exclude: Vec<String>,
    /// Also replace files that were changed or created in the workspace.
    #[arg(long)]
    overwrite: bool,
    /// Remove the unchanged copies of files that the source no longer has.
    #[arg(long)]
    delete: bool,
}

operation!(In, |it| {
    let read = |values: &[String]| values.iter().flat_map(|value| forebay_directive::pattern_list(value)).collect();
    let (include, exclude, url) = (read(&it.include), read(&it.exclude), it.url.clone());
    let options = InOptions { include, exclude, overwrite: it.overwrite, delete: it.delete };
    let path = it.path.as_deref().or(url.trim_end_matches('/').rsplit('/').next()).unwrap_or_default().to_owned();
    // The stager of the previous release knows no options.
    it.target.change(match options == InOptions::default() {
        true => WorkspaceChange::In { url, path },
        false => WorkspaceChange::InWith { url, path, options },
    })
});

/// Deliver a workspace to a cold tier, and wait for it.
#[derive(Args)]
pub struct Out {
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
}

operation!(Out, |it| {
    it.target.change(WorkspaceChange::Out { path: it.path.clone(), url: it.url.clone(), overwrite: it.overwrite })
});

/// Have a workspace delivered when it expires. Its files are not removed before that.
#[derive(Args)]
pub struct Archive {
    #[command(flatten)]
    target: Target,
    /// The destination, or none.
    url: String,
}

operation!(Archive, |it| it
    .target
    .change(WorkspaceChange::Archive { url: (it.url != "none").then(|| it.url.clone()) }));
