//! Manages groups of filesystems, which share export rules and defaults.

use clap::Args;
use clap::builder::BoolishValueParser;
use forebay_client::Cluster;
use forebay_types::Compression;
use forebay_wire::access::{AccessChange, AccessPolicy, FsGroup, GroupDefaults};
use forebay_wire::cluster::{AdminRequest, ClusterError};

use crate::operations::{Connection, Operation};
use crate::replies::Named;
use crate::replies::access::Group;

/// Create a group. 'forebay fs create --group' puts a filesystem into it.
#[derive(Args)]
pub struct Create {
    /// Its name.
    pub name: String,
    /// Its organization [default: that of your credential, or root].
    #[arg(long, value_name = "NAME")]
    pub org: Option<String>,
    #[command(flatten)]
    defaults: Defaults,
}

impl Operation for Create {
    type Reply = Group;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (name, organization, defaults) =
            (self.name.clone(), self.org.clone(), self.defaults.over(GroupDefaults::default()));
        store(&connection.cluster()?, &self.name, AccessChange::CreateGroup { name, organization, defaults }).await
    }
}

/// Change a group's defaults. Its present filesystems stay as they are.
#[derive(Args)]
pub struct Update {
    /// Its name.
    pub name: String,
    #[command(flatten)]
    defaults: Defaults,
}

impl Operation for Update {
    type Reply = Group;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let defaults = self.defaults.over(find(&*super::policy(&cluster).await?, &self.name)?.defaults);
        store(&cluster, &self.name, AccessChange::UpdateGroup { name: self.name.clone(), defaults }).await
    }
}

/// List the groups.
#[derive(Args)]
pub struct List {}

impl Operation for List {
    type Reply = Vec<Group>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let policy = super::policy(&connection.cluster()?).await?;
        Ok(policy.groups.iter().map(|group| describe(&policy, group)).collect())
    }
}

/// Delete a group that has no filesystem.
#[derive(Args)]
pub struct Delete {
    /// Its name.
    pub name: String,
}

impl Operation for Delete {
    type Reply = Named;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let change = AccessChange::DeleteGroup { name: self.name.clone() };
        connection.cluster()?.administer(AdminRequest::Access(change)).await?;
        Ok(Named { name: self.name.clone() })
    }
}

#[derive(Args)]
struct Defaults {
    /// Compression of its new filesystems: none, lz4 or zstd.
    #[arg(long, value_name = "HOW")]
    compression: Option<Compression>,
    /// Whether its new filesystems must be encrypted.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), num_args = 0..=1)]
    #[arg(default_missing_value = "yes", require_equals = true, hide_possible_values = true)]
    encrypt: Option<bool>,
    /// With its first tier, a filesystem gets a policy that evicts files after this time, such as 7d; or never.
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    move_after: Option<Age>,
}

/// Seconds; `None` for never.
#[derive(Clone, Copy)]
struct Age(Option<u64>);

fn parse_age(text: &str) -> Result<Age, String> {
    if text == "never" { Ok(Age(None)) } else { crate::operations::tier::policy::age_s(text).map(Some).map(Age) }
}

impl Defaults {
    fn over(&self, old: GroupDefaults) -> GroupDefaults {
        GroupDefaults {
            compression: self.compression.unwrap_or(old.compression),
            encrypt: self.encrypt.unwrap_or(old.encrypt),
            move_after_s: self.move_after.map_or(old.move_after_s, |age| age.0),
        }
    }
}

pub(super) fn find<'a>(policy: &'a AccessPolicy, name: &str) -> Result<&'a FsGroup, ClusterError> {
    let found = policy.groups.iter().find(|group| group.name == name);
    found.ok_or_else(|| ClusterError::NotFound { what: "filesystem group".into(), name: name.into() })
}

fn describe(policy: &AccessPolicy, group: &FsGroup) -> Group {
    let members = policy.filesystems.iter().filter(|fs| fs.ownership.group == Some(group.id));
    Group {
        name: group.name.clone(),
        organization: policy.organization_name(group.organization).into(),
        compression: group.defaults.compression.to_string(),
        encrypt: group.defaults.encrypt,
        move_after_s: group.defaults.move_after_s,
        filesystems: members.map(|fs| fs.name.clone()).collect(),
    }
}

/// Creates or changes the group `name`, and returns it.
async fn store(cluster: &Cluster, name: &str, change: AccessChange) -> anyhow::Result<Group> {
    cluster.administer(AdminRequest::Access(change)).await?;
    let policy = super::policy(cluster).await?;
    Ok(describe(&policy, find(&policy, name)?))
}
