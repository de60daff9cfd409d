//! Operations on cold tiers, and on the data that moves to and from them.

pub mod attach;
pub mod credentials;
pub(crate) mod detach;
mod flags;
pub mod policy;
mod profiles;
pub mod transfer;
mod trial;
mod usage;
pub(crate) mod users;

use clap::Args;
use forebay_client::Filesystem;
use forebay_control::stager::{StagerReply, StagerRequest, TierStatus};
use forebay_types::TierId;
use forebay_wire::cluster::AdminRequest;
use forebay_wire::map::{ClusterMap, TierEntry};

pub use self::flags::StoreFlags;
use crate::operations::{Connection, Operation, UsageError};
use crate::replies::Named;
use crate::replies::tiers::TierUsage;

/// List the tiers of a filesystem.
#[derive(Args)]
pub struct List {
    /// The filesystem.
    pub fs: String,
}

impl Operation for List {
    type Reply = Vec<TierStatus>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        if let Some(StagerReply::Tiers(tiers)) = connection.ask_without_key(&self.fs, StagerRequest::Tiers)? {
            return Ok(tiers);
        }
        let map = connection.cluster()?.current_map().await?;
        let Some(entry) = map.filesystem(&self.fs) else {
            let have: Vec<&str> = map.filesystems.iter().map(|fs| fs.name.as_str()).collect();
            return Err(UsageError::UnknownFilesystem { fs: self.fs.clone(), have: have.join(", ") }.into());
        };
        let tiers = map.tiers.iter().filter(|tier| tier.fs == entry.id);
        Ok(tiers.map(|tier| TierStatus { id: tier.id.0, name: tier.name.clone(), url: tier.url.clone() }).collect())
    }
}

/// Show how many files have bytes only in each tier, detached tiers included.
#[derive(Args)]
pub struct Usage {
    /// The filesystem.
    pub fs: String,
}

impl Operation for Usage {
    type Reply = Vec<TierUsage>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        connection.with_filesystem(&self.fs, usage::list).await
    }
}

/// Detach a tier that no file, job or transfer needs any more.
#[derive(Args)]
pub struct Detach {
    /// The filesystem.
    pub fs: String,
    /// The tier's name.
    pub name: String,
    /// Detach it even if it is needed: files with bytes in it are unreadable until it is attached again.
    #[arg(long)]
    pub force: bool,
}

impl Operation for Detach {
    type Reply = Named;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let Self { fs, name, force } = self;
        if *force {
            connection.cluster()?.administer(AdminRequest::DetachTier { fs: fs.clone(), name: name.clone() }).await?;
        } else {
            connection.with_filesystem(fs, async |fs| detach::if_unused(fs, name).await).await?;
        }
        Ok(Named { name: name.clone() })
    }
}

/// Returns the filesystem's tier called `name`, or its only tier if no name is given.
pub(crate) fn choose_tier(map: &ClusterMap, fs: &Filesystem, name: Option<&str>) -> anyhow::Result<TierId> {
    let all: Vec<&TierEntry> = map.tiers.iter().filter(|tier| tier.fs == fs.id()).collect();
    let names = || all.iter().map(|tier| tier.name.as_str()).collect::<Vec<_>>().join(", ");
    match (name, all.as_slice()) {
        (_, []) => Err(UsageError::NoTier { fs: fs.name().into() }.into()),
        (None, [one]) => Ok(one.id),
        (None, _) => Err(UsageError::WhichTier { fs: fs.name().into(), have: names() }.into()),
        (Some(name), _) => {
            let unknown = || UsageError::UnknownTier { fs: fs.name().into(), tier: name.into(), have: names() };
            Ok(all.iter().find(|tier| tier.name == name).ok_or_else(unknown)?.id)
        }
    }
}
