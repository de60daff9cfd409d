//! `forebay fs access` and `forebay fs group access`: export rules.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access::rules::{Add, List, Remove, owner};
use forebay_admin::replies::access::{ChangedRule, Rule};

use super::print_applied;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command<const OF_GROUP: bool> {
    Add(Add<OF_GROUP>),
    List(List<OF_GROUP>),
    Remove(Remove<OF_GROUP>),
}

pub async fn run<const OF_GROUP: bool>(
    connection: &Connection,
    command: Command<OF_GROUP>,
    output: &Output,
) -> anyhow::Result<()> {
    match command {
        Command::Add(add) => {
            let applied = connection.perform(&add).await?;
            let ChangedRule { rule, hidden_by } = applied.change;
            let warning =
                hidden_by.map(|id| format!("; it has no effect until rule {id}, which matches first, is removed"));
            let text = format!("added rule {rule} to {}{}", owner::<OF_GROUP>(&add.fs), warning.unwrap_or_default());
            print_applied(output, &applied, text);
        }
        Command::List(list) => output.show(connection.perform(&list).await?, |rules| as_text(rules)),
        Command::Remove(remove) => {
            let text = format!("removed rule {} of {}", remove.rule, owner::<OF_GROUP>(&remove.fs));
            print_applied(output, &connection.perform(&remove).await?, text);
        }
    }
    Ok(())
}

fn as_text(rules: &[Rule]) -> String {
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
            rule.rule.to_string(),
            rule.credential.clone().unwrap_or("*".into()),
            rule.address.clone().unwrap_or("*".into()),
            if rule.read_only { "ro" } else { "rw" }.into(),
            rule.path.clone().unwrap_or("/".into()),
            ids(&rule.users),
            ids(&rule.groups),
            if rule.root_squash { "squashed" } else { "kept" }.into(),
            rule.hidden_by
                .map(|id| format!("(hidden by rule {id})"))
                .or(rule.group.as_ref().map(|name| format!("(of group {name})")))
                .unwrap_or_default(),
        ]
    }));
    table(&rows)
}
