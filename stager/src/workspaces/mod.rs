//! Workspaces: directories with a size and a lifetime, which outlive jobs.
//!
//! [`requests`] serves `forebay workspace`, and [`expiry`] reminds owners and ends workspaces. The filesystem holds all
//! their state.

mod expiry;
mod requests;

use std::sync::Arc;

use forebay_types::InodeId;
use forebay_wire::stager::Problem;
use forebay_wire::tier::TierUser;
use forebay_wire::workspace::ShareAccess;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};

use crate::core::{WorkspaceRecord, user_problem};
use crate::daemon::Handle;
use crate::forebay_fs::ForebayFs;
use crate::slurm::Slurm;

/// The directory of workspaces: `<WORKSPACES>/<user>/<name>`.
pub const WORKSPACES: &str = "/workspace";

/// A workspace's record.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Workspace {
    /// Its name.
    pub name: String,
    /// Its owner's name.
    pub owner: String,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its limit.
    pub size_bytes: u64,
    /// When it expires or has expired, in seconds since 1970-01-01 UTC.
    pub expires_s: u64,
    /// Whether its owner has been told that it will.
    pub is_reminded: bool,
    /// Who else has access.
    pub grants: Vec<Grant>,
    /// Its directory.
    #[serde(skip)]
    pub dir: InodeId,
    /// Whether it has been moved among the expired ones.
    #[serde(skip)]
    pub expired: bool,
}

/// The access of a user or a group to a workspace.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Grant {
    /// The user's or the group's name.
    pub name: String,
    /// Its id.
    pub id: u32,
    /// Whether it is a group.
    pub is_group: bool,
    /// What it may do.
    pub access: ShareAccess,
}

impl Workspace {
    /// Returns its path in the filesystem while it is in use.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{WORKSPACES}/{}/{}", self.owner, self.name)
    }

    fn access_of(&self, user: &TierUser) -> ShareAccess {
        let applies = |grant: &&Grant| match grant.is_group {
            true => grant.id == user.gid || user.groups.contains(&grant.id),
            false => grant.id == user.uid,
        };
        let granted = self.grants.iter().filter(applies).map(|grant| grant.access).max();
        if user.uid == self.uid || user.uid == 0 { ShareAccess::Write } else { granted.unwrap_or(ShareAccess::None) }
    }
}

/// Returns a user's name, or else the number.
pub(crate) async fn user_name(uid: u32) -> String {
    let user = tokio::task::spawn_blocking(move || nix::unistd::User::from_uid(uid.into()).ok().flatten()).await;
    user.ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

/// Returns the path of a workspace that a job of `user` names, if the job may use it.
pub(crate) fn path_for_job(
    found: Option<Workspace>,
    used: &WorkspaceRecord,
    user: &TierUser,
) -> Result<String, Problem> {
    let name = &used.name;
    // Another user's workspace that is not shared looks like none.
    match found.map(|found| (found.access_of(user), found)).filter(|(access, _)| *access != ShareAccess::None) {
        None => {
            let remedy = match &used.owner {
                Some(owner) => format!("ask {owner} to share it"),
                None => format!("create it with: forebay workspace create {name} --size SIZE"),
            };
            Err(user_problem("E-WS-404", format!("you have no workspace {name}"), remedy))
        }
        Some((_, found)) if found.expired => {
            let remedy = format!("{} can bring it back with: forebay workspace restore {name}", found.owner);
            Err(user_problem("E-WS-EXPIRED", format!("workspace {name} has expired"), remedy))
        }
        Some((ShareAccess::Read, _)) if !used.read_only => Err(user_problem(
            "E-WS-403",
            format!("you may only read workspace {name}"),
            "add mode=ro, or ask its owner",
        )),
        Some((_, found)) => Ok(found.path()),
    }
}

/// Manages the workspaces of a filesystem.
pub struct Workspaces {
    fs: Arc<ForebayFs>,
    slurm: Arc<dyn Slurm>,
    jobs: Handle,
    limits: forebay_site_config::Workspaces,
    /// Where compute nodes mount the filesystem.
    mount: String,
    sends_mail: bool,
    /// Held while a workspace is changed.
    changing: Mutex<()>,
    changed: Notify,
}

impl Workspaces {
    /// Starts the task that reminds owners and ends workspaces.
    pub fn start(
        config: &forebay_site_config::SiteConfig,
        limits: forebay_site_config::Workspaces,
        fs: Arc<ForebayFs>,
        slurm: Arc<dyn Slurm>,
        jobs: Handle,
    ) -> Arc<Self> {
        let (mount, sends_mail) = (config.node.mount.display().to_string(), config.notify.mail);
        let (changing, changed) = Default::default();
        let workspaces = Arc::new(Self { fs, slurm, jobs, limits, mount, sends_mail, changing, changed });
        tokio::spawn(workspaces.clone().watch_expiry());
        workspaces
    }
}

fn now_s() -> u64 {
    forebay_client::wall_clock().secs.try_into().unwrap_or(0)
}
