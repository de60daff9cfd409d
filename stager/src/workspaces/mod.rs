//! Workspaces: directories with a size and a lifetime, which outlive jobs.
//!
//! [`requests`] serves `forebay workspace`, and [`expiry`] reminds owners and ends workspaces. The filesystem holds all
//! their state.

mod expiry;
mod requests;
mod transfers;

pub use self::transfers::Archive;
pub(crate) use self::transfers::plain_url;

use std::collections::HashMap;
use std::sync::Arc;

use forebay_control::stager::Problem;
use forebay_control::workspace::ShareAccess;
use forebay_types::InodeId;
use forebay_wire::tier::TierUser;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify};

use crate::core::{WorkspaceRecord, user_problem};
use crate::daemon::Handle;
use crate::forebay_fs::ForebayFs;
use crate::perform::Performer;
use crate::slurm::Slurm;

/// The directory of workspaces: `<WORKSPACES>/<user>/<name>`.
pub const WORKSPACES: &str = "/workspace";

/// A workspace's record.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Workspace {
    pub name: String,
    /// Its owner's name, or `@` and that of its group.
    pub owner: String,
    pub uid: u32,
    pub gid: u32,
    /// Its limit.
    pub size_bytes: u64,
    /// When it expires or has expired, in seconds since 1970-01-01 UTC.
    pub expires_s: u64,
    /// Whether the time of its reminder has passed.
    pub is_reminded: bool,
    /// Whether the mail about its reminder or its expiry has yet to be sent. The grace period begins only then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_untold: bool,
    /// Who else has access.
    pub grants: Vec<Grant>,
    /// How often its users have extended or restored it.
    #[serde(default)]
    pub extensions: u32,
    /// Its delivery at the expiry.
    #[serde(default)]
    pub archive: Option<Archive>,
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
    pub id: u32,
    /// Whether it is a group.
    pub is_group: bool,
    /// What it may do.
    pub access: ShareAccess,
}

impl Workspace {
    /// Returns its path in the filesystem while it is in use.
    pub fn path(&self) -> String {
        format!("{WORKSPACES}/{}/{}", self.owner, self.name)
    }

    /// Whether a user may change it.
    fn is_owned_by(&self, user: &TierUser) -> bool {
        user.uid == 0 || if self.owner.starts_with('@') { is_member(user, self.gid) } else { user.uid == self.uid }
    }

    fn access_of(&self, user: &TierUser) -> ShareAccess {
        let applies = |grant: &&Grant| match grant.is_group {
            true => is_member(user, grant.id),
            false => grant.id == user.uid,
        };
        let granted = self.grants.iter().filter(applies).map(|grant| grant.access).max();
        if self.is_owned_by(user) { ShareAccess::Write } else { granted.unwrap_or(ShareAccess::None) }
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

type Turn = Arc<Mutex<()>>;

/// Manages the workspaces of a filesystem.
pub struct Workspaces {
    fs: Arc<ForebayFs>,
    slurm: Arc<dyn Slurm>,
    jobs: Handle,
    performer: Arc<Performer>,
    /// The workspaces that are being archived, and when those that have failed are tried again.
    archiving: std::sync::Mutex<HashMap<InodeId, u64>>,
    /// The turns of the copies into each path of a workspace.
    incoming: std::sync::Mutex<HashMap<(InodeId, String), Turn>>,
    /// Set once the leftovers of earlier transfers are gone.
    is_clean: tokio::sync::OnceCell<()>,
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
        (jobs, performer): (Handle, Arc<Performer>),
    ) -> Arc<Self> {
        let (mount, sends_mail) = (config.node.mount.display().to_string(), config.notify.mail);
        let (changing, changed, archiving, incoming, is_clean) = Default::default();
        let workspaces = Arc::new(Self {
            fs,
            slurm,
            jobs,
            performer,
            archiving,
            incoming,
            is_clean,
            limits,
            mount,
            sends_mail,
            changing,
            changed,
        });
        tokio::spawn(workspaces.clone().watch_expiry());
        workspaces
    }
}

fn now_s() -> u64 {
    forebay_client::wall_clock().secs.try_into().unwrap_or(0)
}

fn is_member(user: &TierUser, gid: u32) -> bool {
    user.gid == gid || user.groups.contains(&gid)
}
