//! `forebay credential`.

use chrono::DateTime;
use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::access::credential::{Create, Init, List, Reinstate, Revoke};
use forebay_admin::replies::access::{Credential, NewCredential};
use forebay_wire::access::CredentialRole;

use super::print_applied;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    Init(Init),
    Create(Create),
    List(List),
    Revoke(Revoke),
    Reinstate(Reinstate),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Init(init) => {
            let applied = connection.perform(&init).await?;
            let text = format!(
                "wrote {} for the compute nodes and {} for the stager's hosts; install each there in place of the \
                 cluster key",
                applied.change.node_file.display(),
                applied.change.stager_file.display()
            );
            print_applied(output, &applied, text);
        }
        Command::Create(create) => {
            let applied = connection.perform(&create).await?;
            let has_access = !create.fs.is_empty() || create.role == CredentialRole::OrgAdmin;
            let advice = if has_access { "" } else { "; give it access with 'forebay fs access add'" };
            let NewCredential { name, role, file, contents, .. } = &applied.change;
            match file {
                Some(file) => print_applied(
                    output,
                    &applied,
                    format!("created {role} credential '{name}' in {}{advice}", file.display()),
                ),
                None => output.print(&applied, || contents.clone().unwrap_or_default()),
            }
        }
        Command::List(list) => output.show(connection.perform(&list).await?, |shown| as_text(shown)),
        Command::Reinstate(it) => {
            print_applied(output, &connection.perform(&it).await?, format!("reinstated credential '{}'", it.name))
        }
        Command::Revoke(revoke) => {
            print_applied(output, &connection.perform(&revoke).await?, format!("revoked credential '{}'", revoke.name))
        }
    }
    Ok(())
}

fn as_text(shown: &[Credential]) -> String {
    if shown.is_empty() {
        return "no credential yet: create one with 'forebay credential create'".into();
    }
    let day =
        |time_s| DateTime::from_timestamp(time_s, 0).map(|time| time.date_naive().to_string()).unwrap_or_default();
    let mut rows = vec![["NAME", "ROLE", "ORG", "CREATED", "STATE", "FILESYSTEMS"].map(str::to_owned).to_vec()];
    rows.extend(shown.iter().map(|it| {
        let state = match it.revoked_s {
            None => "valid".into(),
            forebay_cluster::SUSPENDED => "suspended".into(),
            Some(time_s) => format!("revoked {}", day(time_s)),
        };
        vec![
            it.name.clone(),
            it.role.clone(),
            it.organization.clone(),
            day(it.created_s),
            state,
            it.filesystems.join(", "),
        ]
    }));
    table(&rows)
}
