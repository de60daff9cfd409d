//! `forebay fs access` and `forebay fs group access`: export rules.

use clap::{ArgGroup, Args, Subcommand};
use forebay_admin::replies::access::{ChangedRule, Rule};
use forebay_wire::access::{AccessChange, AccessPolicy, ExportRule, Network, RuleOwner};
use nix::unistd::{Group, User};

use crate::connect::Connection;
use crate::error::UsageError;
use crate::fs::quota::number;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    /// Add a rule. The first rule that matches a credential and its address decides; without one there is no access.
    Add(Wanted),
    /// List the rules in order.
    List {
        /// The filesystem, or the group.
        fs: String,
    },
    /// Remove a rule.
    Remove {
        /// The filesystem, or the group.
        fs: String,
        /// The rule's number.
        rule: u32,
    },
}

#[derive(Args)]
#[command(group = ArgGroup::new("whom").required(true).multiple(true))]
pub struct Wanted {
    /// The filesystem, or the group.
    fs: String,
    /// The credential that the rule is for [default: all of the organization].
    #[arg(long, value_name = "NAME", group = "whom")]
    credential: Option<String>,
    /// The addresses that it is for, such as 10.1.0.0/16 [default: all].
    #[arg(long, value_name = "CIDR", group = "whom")]
    address: Option<Network>,
    /// Refuse changes.
    #[arg(long)]
    ro: bool,
    /// Allow only mounts of this directory, or of one below it.
    #[arg(long, value_name = "/DIR", value_parser = parse_path)]
    path: Option<String>,
    /// Allow only these users, and the members of --groups.
    #[arg(long, value_name = "USER,...", value_delimiter = ',')]
    users: Vec<String>,
    /// Allow only the members of these groups, and --users.
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',')]
    groups: Vec<String>,
    /// Treat user 0 and group 0 as 65534.
    #[arg(long)]
    root_squash: bool,
    /// Put it in front of this rule [default: after all].
    #[arg(long, value_name = "RULE")]
    before: Option<u32>,
}

fn parse_path(text: &str) -> Result<String, String> {
    let names: Vec<&str> = text.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    match text.starts_with('/') && !names.contains(&"..") {
        true => Ok(format!("/{}", names.join("/"))),
        false => Err("give a path from the filesystem's root, without '..', as in /projects/bio".into()),
    }
}

impl Wanted {
    fn rule(&self) -> anyhow::Result<ExportRule> {
        let uid = |name: &str| User::from_name(name).map(|found| found.map(|user| user.uid.as_raw()));
        let gid = |name: &str| Group::from_name(name).map(|found| found.map(|group| group.gid.as_raw()));
        Ok(ExportRule {
            network: self.address,
            read_only: self.ro,
            path: self.path.clone().filter(|path| path != "/"),
            users: self.users.iter().map(|name| number("user", name.trim(), uid)).collect::<Result<_, _>>()?,
            groups: self.groups.iter().map(|name| number("group", name.trim(), gid)).collect::<Result<_, _>>()?,
            root_squash: self.root_squash,
            ..ExportRule::default()
        })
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

pub async fn run(
    connection: &Connection,
    owner_of: fn(String) -> RuleOwner,
    command: Command,
    output: &Output,
) -> anyhow::Result<()> {
    let cluster = super::connect(connection).await?;
    match command {
        Command::Add(wanted) => {
            let (rule, Wanted { fs, credential, before, .. }) = (wanted.rule()?, wanted);
            let owner = owner_of(fs);
            let changed =
                super::change(&cluster, AccessChange::AddRule { owner: owner.clone(), credential, before, rule })
                    .await?;
            let hidden_by = hiding(&rules_of(&*super::policy(&cluster).await?, &owner)?, changed.id);
            let warning =
                hidden_by.map(|id| format!("; it has no effect until rule {id}, which matches first, is removed"));
            let text = format!("added rule {} to {owner}{}", changed.id, warning.unwrap_or_default());
            changed.print(output, ChangedRule { rule: changed.id, hidden_by }, text);
        }
        Command::List { fs } => {
            let policy = super::policy(&cluster).await?;
            list(&policy, &rules_of(&policy, &owner_of(fs))?, output);
        }
        Command::Remove { fs, rule } => {
            let owner = owner_of(fs);
            let changed = super::change(&cluster, AccessChange::RemoveRule { owner: owner.clone(), id: rule }).await?;
            changed.print(output, ChangedRule { rule, hidden_by: None }, format!("removed rule {rule} of {owner}"));
        }
    }
    Ok(())
}

fn list(policy: &AccessPolicy, rules: &[ExportRule], output: &Output) {
    let credential = |rule: &ExportRule| Some(policy.credential(rule.credential?)?.name.clone());
    let address = |rule: &ExportRule| rule.network.map(|network| network.to_string());
    let group = |rule: &ExportRule| Some(policy.groups.iter().find(|group| group.rules.contains(rule))?.name.clone());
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
    output.print(&rules.iter().map(describe).collect::<Vec<_>>(), || {
        if rules.is_empty() {
            return "no rule, so only administrators have access: add one with 'forebay fs access add'".into();
        }
        let ids = |ids: &[u32]| {
            if ids.is_empty() { "-".into() } else { ids.iter().map(u32::to_string).collect::<Vec<_>>().join(",") }
        };
        let mut rows = vec![
            ["RULE", "CREDENTIAL", "ADDRESS", "ACCESS", "PATH", "USERS", "GROUPS", "ROOT"].map(str::to_owned).to_vec(),
        ];
        rows.extend(rules.iter().map(|rule| {
            vec![
                rule.id.to_string(),
                credential(rule).unwrap_or("*".into()),
                address(rule).unwrap_or("*".into()),
                if rule.read_only { "ro" } else { "rw" }.into(),
                rule.path.clone().unwrap_or("/".into()),
                ids(&rule.users),
                ids(&rule.groups),
                if rule.root_squash { "squashed" } else { "kept" }.into(),
                hiding(rules, rule.id)
                    .map(|id| format!("(hidden by rule {id})"))
                    .or(group(rule).map(|name| format!("(of group {name})")))
                    .unwrap_or_default(),
            ]
        }));
        table(&rows)
    });
}
