//! `forebay fs group`: filesystems that share export rules and defaults.

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use forebay_admin::replies::Named;
use forebay_admin::replies::access::Group;
use forebay_directive::print_duration;
use forebay_types::Compression;
use forebay_wire::access::{AccessChange, AccessPolicy, FsGroup, GroupDefaults, RuleOwner};
use forebay_wire::cluster::{AdminRequest, ClusterError};

use crate::connect::Connection;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    /// Create a group. 'forebay fs create --group' puts a filesystem into it.
    Create {
        /// Its name.
        name: String,
        /// Its organization [default: that of your credential, or root].
        #[arg(long, value_name = "NAME")]
        org: Option<String>,
        #[command(flatten)]
        defaults: Defaults,
    },
    /// Change a group's defaults. Its present filesystems stay as they are.
    Update {
        /// Its name.
        name: String,
        #[command(flatten)]
        defaults: Defaults,
    },
    /// List the groups.
    List,
    /// Delete a group that has no filesystem.
    Delete {
        /// Its name.
        name: String,
    },
    /// Manage a group's export rules. They apply to each of its filesystems, after that one's own.
    #[command(subcommand)]
    Access(super::rules::Command),
}

#[derive(Args)]
pub struct Defaults {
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
    if text == "never" { Ok(Age(None)) } else { crate::fs::tier::policy::age_s(text).map(Some).map(Age) }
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

fn text_of(all: &[Group]) -> String {
    if all.is_empty() {
        return "no group yet: create one with 'forebay fs group create'".into();
    }
    let mut rows =
        vec![["NAME", "ORG", "COMPRESSION", "ENCRYPT", "MOVE AFTER", "FILESYSTEMS"].map(str::to_owned).to_vec()];
    rows.extend(all.iter().cloned().map(|it| {
        let (encrypt, age) =
            (if it.encrypt { "yes" } else { "no" }, it.move_after_s.map_or("never".into(), print_duration));
        vec![it.name, it.organization, it.compression, encrypt.into(), age, it.filesystems.join(", ")]
    }));
    table(&rows)
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let cluster = super::connect(connection).await?;
    let policy = super::policy(&cluster).await?;
    let (name, change) = match command {
        Command::Create { name, org: organization, defaults } => {
            let defaults = defaults.over(GroupDefaults::default());
            (name.clone(), AccessChange::CreateGroup { name, organization, defaults })
        }
        Command::Update { name, defaults } => {
            let defaults = defaults.over(find(&policy, &name)?.defaults);
            (name.clone(), AccessChange::UpdateGroup { name, defaults })
        }
        Command::List => {
            let all: Vec<Group> = policy.groups.iter().map(|group| describe(&policy, group)).collect();
            output.print(&all, || text_of(&all));
            return Ok(());
        }
        Command::Delete { name } => {
            cluster.administer(AdminRequest::Access(AccessChange::DeleteGroup { name: name.clone() })).await?;
            output.print_line(&Named { name: name.clone() }, || format!("deleted group '{name}'"));
            return Ok(());
        }
        Command::Access(command) => return super::rules::run(connection, RuleOwner::Group, command, output).await,
    };
    cluster.administer(AdminRequest::Access(change)).await?;
    let policy = super::policy(&cluster).await?;
    let group = describe(&policy, find(&policy, &name)?);
    output.print(&group, || text_of(std::slice::from_ref(&group)));
    Ok(())
}
