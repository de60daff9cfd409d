//! Manages the export rules of filesystems and groups.

use clap::{ArgGroup, Args};
use forebay_wire::access::{AccessChange, AccessPolicy, ExportRule, Network, RuleOwner};

use crate::operations::{Connection, Operation, UsageError, values};
use crate::replies::access::{Applied, ChangedRule, Rule};

/// Makes an operation work on the rules of a filesystem.
pub const FILESYSTEM: bool = false;
/// Makes an operation work on the rules of a group.
pub const GROUP: bool = true;

/// Returns the filesystem or the group of this name.
pub fn owner<const OF_GROUP: bool>(name: &str) -> RuleOwner {
    if OF_GROUP { RuleOwner::Group(name.into()) } else { RuleOwner::Filesystem(name.into()) }
}

/// Add a rule. The first rule that matches a credential and its address decides; without one there is no access.
#[derive(Args)]
#[command(group = ArgGroup::new("whom").required(true).multiple(true))]
pub struct Add<const OF_GROUP: bool> {
    /// The filesystem, or the group.
    pub fs: String,
    /// The credential that the rule is for [default: all of the organization].
    #[arg(long, value_name = "NAME", group = "whom")]
    pub credential: Option<String>,
    /// The addresses that it is for, such as 10.1.0.0/16 [default: all].
    #[arg(long, value_name = "CIDR", group = "whom")]
    pub address: Option<Network>,
    /// Refuse changes.
    #[arg(long)]
    pub ro: bool,
    /// Allow only mounts of this directory, or of one below it.
    #[arg(long, value_name = "/DIR", value_parser = parse_path)]
    pub path: Option<String>,
    /// Allow only these users, and the members of --groups.
    #[arg(long, value_name = "USER,...", value_delimiter = ',')]
    pub users: Vec<String>,
    /// Allow only the members of these groups, and --users.
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',')]
    pub groups: Vec<String>,
    /// Treat user 0 and group 0 as 65534.
    #[arg(long)]
    pub root_squash: bool,
    /// Put it in front of this rule [default: after all].
    #[arg(long, value_name = "RULE")]
    pub before: Option<u32>,
}

fn parse_path(text: &str) -> Result<String, String> {
    let names: Vec<&str> = text.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    match text.starts_with('/') && !names.contains(&"..") {
        true => Ok(format!("/{}", names.join("/"))),
        false => Err("give a path from the filesystem's root, without '..', as in /projects/bio".into()),
    }
}

impl<const OF_GROUP: bool> Add<OF_GROUP> {
    fn rule(&self) -> anyhow::Result<ExportRule> {
        Ok(ExportRule {
            network: self.address,
            read_only: self.ro,
            path: self.path.clone().filter(|path| path != "/"),
            users: self.users.iter().map(|name| values::uid(name.trim())).collect::<Result<_, _>>()?,
            groups: self.groups.iter().map(|name| values::gid(name.trim())).collect::<Result<_, _>>()?,
            root_squash: self.root_squash,
            ..ExportRule::default()
        })
    }
}

impl<const OF_GROUP: bool> Operation for Add<OF_GROUP> {
    type Reply = Applied<ChangedRule>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (cluster, owner) = (connection.cluster()?, owner::<OF_GROUP>(&self.fs));
        let (credential, before, rule) = (self.credential.clone(), self.before, self.rule()?);
        let changed =
            super::change(&cluster, AccessChange::AddRule { owner: owner.clone(), credential, before, rule }).await?;
        let rule = changed.id;
        let hidden_by = hiding(&rules_of(&*super::policy(&cluster).await?, &owner)?, rule);
        Ok(changed.applied(ChangedRule { rule, hidden_by }))
    }
}

/// List the rules in order.
#[derive(Args)]
pub struct List<const OF_GROUP: bool> {
    /// The filesystem, or the group.
    pub fs: String,
}

impl<const OF_GROUP: bool> Operation for List<OF_GROUP> {
    type Reply = Vec<Rule>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let policy = super::policy(&connection.cluster()?).await?;
        let rules = &rules_of(&policy, &owner::<OF_GROUP>(&self.fs))?;
        let credential = |rule: &ExportRule| Some(policy.credential(rule.credential?)?.name.clone());
        let address = |rule: &ExportRule| rule.network.map(|network| network.to_string());
        let group =
            |rule: &ExportRule| Some(policy.groups.iter().find(|group| group.rules.contains(rule))?.name.clone());
        let describe = |rule: &ExportRule| Rule {
            rule: rule.id,
            group: group(rule),
            credential: credential(rule),
            address: address(rule),
            read_only: rule.read_only,
            path: rule.path.clone(),
            users: rule.users.clone(),
            groups: rule.groups.clone(),
            root_squash: rule.root_squash,
            hidden_by: hiding(rules, rule.id),
        };
        Ok(rules.iter().map(describe).collect())
    }
}

/// Remove a rule.
#[derive(Args)]
pub struct Remove<const OF_GROUP: bool> {
    /// The filesystem, or the group.
    pub fs: String,
    /// The rule's number.
    pub rule: u32,
}

impl<const OF_GROUP: bool> Operation for Remove<OF_GROUP> {
    type Reply = Applied<ChangedRule>;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let change = AccessChange::RemoveRule { owner: owner::<OF_GROUP>(&self.fs), id: self.rule };
        let changed = super::change(&connection.cluster()?, change).await?;
        Ok(changed.applied(ChangedRule { rule: self.rule, hidden_by: None }))
    }
}

/// The rules that apply, in order.
fn rules_of(policy: &AccessPolicy, owner: &RuleOwner) -> anyhow::Result<Vec<ExportRule>> {
    let fs = match owner {
        RuleOwner::Group(name) => return Ok(super::group::find(policy, name)?.rules.clone()),
        RuleOwner::Filesystem(name) => name,
    };
    let Some(found) = policy.filesystem_named(fs) else {
        let have: Vec<&str> = policy.filesystems.iter().map(|fs| fs.name.as_str()).collect();
        return Err(UsageError::UnknownFilesystem { fs: fs.into(), have: have.join(", ") }.into());
    };
    Ok(policy.rules_of(found).cloned().collect())
}

/// An earlier rule that matches all that the rule `id` does.
fn hiding(rules: &[ExportRule], id: u32) -> Option<u32> {
    let rule = rules.iter().find(|rule| rule.id == id)?;
    let hides = |earlier: &&ExportRule| {
        earlier.credential.is_none_or(|credential| rule.credential == Some(credential))
            && earlier.network.is_none_or(|outer| rule.network.is_some_and(|inner| outer.includes(&inner)))
    };
    rules.iter().take_while(|earlier| earlier.id != id).find(hides).map(|earlier| earlier.id)
}
