//! `forebay admin`: the daemon of the REST API and the dashboard, and its tokens.

use std::net::TcpListener;
use std::os::fd::AsFd;
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};
use forebay_admin::api::{Daemon, Directory, Role, Target, Token, TokenOrganization, Tokens};
use forebay_admin::operations::Connection;
use forebay_site_config::{Admin, SiteConfig};
use serde_json::{Value, json};
use tokio::signal::unix::{SignalKind, signal};

use crate::output::{Output, join_lines, table};

#[derive(Subcommand)]
pub enum Command {
    /// Serve the REST API and the dashboard, record alerts and call the webhook, as site.toml configures.
    Serve {
        /// For the demo: serve on the listening socket that is standard input, with a self-signed certificate in DIR.
        #[arg(long, value_name = "DIR", hide = true)]
        trial: Option<PathBuf>,
    },
    /// Show each step by which [ldap] finds a user's role. It does not check the password.
    CheckUser {
        /// The name that the user signs in with.
        name: String,
    },
    /// Create, list and revoke the API's tokens.
    Token(TokenArguments),
}

#[derive(Args)]
pub struct TokenArguments {
    /// The tokens file [default: the one that site.toml names].
    #[arg(long, global = true, value_name = "FILE")]
    tokens: Option<PathBuf>,
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Subcommand)]
enum TokenCommand {
    /// Create a token and print its secret, which cannot be shown again.
    Create {
        /// A name for events, such as the person or program that uses it.
        name: String,
        /// What it may do: read-only, org-admin or admin.
        #[arg(long, default_value = "read-only")]
        role: Role,
        /// Confine it to this organization.
        #[arg(long, value_name = "NAME")]
        org: Option<String>,
        /// Let it act as this user, for the user's jobs, datasets, links, workspaces and files.
        #[arg(long, value_name = "NAME", conflicts_with_all = ["role", "org"])]
        user: Option<String>,
    },
    /// List the tokens.
    List,
    /// Revoke a token. It stops working at once.
    Revoke {
        /// Its name.
        name: String,
    },
}

/// `site.toml` gives the daemon nothing to do.
#[derive(Debug, thiserror::Error)]
#[error("the admin daemon is off: set [admin] listen or [admin] webhook in site.toml")]
pub struct NotConfigured;

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Serve { trial } => serve(connection, trial, output).await,
        Command::CheckUser { name } => check_user(connection, &name, output).await,
        Command::Token(TokenArguments { tokens, command }) => {
            let path = match tokens {
                Some(path) => path,
                None => settings(connection)?.tokens,
            };
            token(connection, &Tokens::at(path), command, output).await
        }
    }
}

fn settings(connection: &Connection) -> anyhow::Result<Admin> {
    Ok(connection.site()?.map(|site| site.admin).unwrap_or_default())
}

fn load_directory(connection: &Connection) -> anyhow::Result<Option<Directory>> {
    let site = SiteConfig::load(connection.flags.site.clone().unwrap_or_else(SiteConfig::default_path))?;
    Ok((!site.ldap.url.is_empty()).then_some(Directory { settings: site.ldap, roles: site.ldap_role }))
}

async fn check_user(connection: &Connection, name: &str, output: &Output) -> anyhow::Result<()> {
    let directory = load_directory(connection)?.context("site.toml names no directory: set [ldap] url")?;
    let mut steps = Vec::new();
    let found = directory.find_role(name, &mut steps).await;
    if !output.is_json() {
        output.print_text(&join_lines(&steps));
    }
    let found = found?;
    let organization = Some(&found.organization).filter(|name| !name.is_empty());
    output.print_line(&json!({ "role": found.role, "organization": organization, "steps": steps }), || {
        format!("role: {}{}", found.role, organization.map(|name| format!(" of {name}")).unwrap_or_default())
    });
    Ok(())
}

/// Prints the address of a trial's dashboard. With `--json` it is added to the object `value`.
pub fn announce(mut value: Value, url: &str, output: &Output) {
    value["dashboard"] = url.into();
    output.print(&value, || format!("dashboard: {url}"));
}

async fn serve(connection: &Connection, trial: Option<PathBuf>, output: &Output) -> anyhow::Result<()> {
    let settings = settings(connection)?;
    if trial.is_none() && !settings.is_on() {
        return Err(NotConfigured.into());
    }
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let (mut staged, mut directory) = (String::new(), None);
    if let Some(site) = connection.site()? {
        directory = load_directory(connection)?;
        staged = site.storage.filesystem;
    }
    let (cluster, key, stager) =
        (connection.cluster()?, connection.cluster_key()?, Some((connection.stager()?, staged)));
    if trial.is_none() {
        forebay_admin::operations::access::need_cluster_key(&cluster, "the admin daemon")?;
    }
    let target = Target { cluster, key, stager, directory, flags: connection.flags.clone() };
    let mut daemon = if let Some(dir) = trial {
        let listener = TcpListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        let (daemon, url) = Daemon::start_trial(&dir, listener, target)?;
        announce(json!({}), &url, output);
        daemon
    } else {
        let listener = settings.address().map(TcpListener::bind).transpose();
        let listener = listener.with_context(|| format!("cannot listen on {} ([admin] listen)", settings.listen))?;
        let url = listener.as_ref().map(TcpListener::local_addr).transpose()?.map(|at| format!("https://{at}/"));
        let daemon = Daemon::start(&settings, listener, target)?;
        output.print(&json!({ "url": url }), || format!("serving {}", url.as_deref().unwrap_or("the webhook only")));
        forebay_program::service::notify_ready();
        daemon
    };
    tokio::select! {
        error = daemon.failure() => Err(error),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

async fn token(connection: &Connection, tokens: &Tokens, command: TokenCommand, output: &Output) -> anyhow::Result<()> {
    match command {
        TokenCommand::Create { name, user: Some(user), .. } => {
            let secret = tokens.create_for(&name, &user)?;
            output
                .print(&json!({ "name": name, "role": Role::User, "user": user, "token": secret }), || secret.clone());
        }
        TokenCommand::Create { name, role, org, .. } => {
            let mut organization = None;
            if let Some(org) = &org {
                let cluster = connection.cluster()?;
                forebay_admin::operations::access::need_cluster_key(&cluster, "creating an organization's token")?;
                organization = Some(TokenOrganization::find(&cluster, org).await?);
            }
            let secret = tokens.create(&name, role, organization)?;
            output
                .print(&json!({ "name": name, "role": role, "organization": org, "token": secret }), || secret.clone());
        }
        TokenCommand::List => {
            let all = tokens.list()?;
            let org = |one: &Token| one.organization.clone().map(|organization| organization.name);
            let user = |one: &Token| one.user.clone().map(|(name, _)| name);
            let value: Value = all
                .iter()
                .map(|one| json!({ "name": one.name, "role": one.role, "organization": org(one), "user": user(one), "created_ms": one.created_ms }))
                .collect();
            let mut rows = vec![["NAME", "ROLE", "ORG", "USER"].map(str::to_owned).to_vec()];
            rows.extend(all.iter().map(|one| {
                let [org, user] = [org(one), user(one)].map(|name| name.unwrap_or("-".into()));
                vec![one.name.clone(), one.role.name().to_owned(), org, user]
            }));
            output.print(&value, || table(&rows));
        }
        TokenCommand::Revoke { name } => {
            tokens.revoke(&name)?;
            output.print_line(&json!({ "revoked": name }), || format!("token '{name}' revoked"));
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "admin_tests.rs"]
mod tests;
