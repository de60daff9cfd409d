//! The daemon `forebay admin serve`: the REST API, the dashboard, the monitor and the webhook.

mod fields;
mod handler;
mod input;
mod invocation;
mod ldap;
mod limits;
mod openapi;
mod principals;
mod problem;
mod route;
mod sign_in;
mod table;
mod tls;
mod tokens;
mod views;

use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::Context;
use forebay_client::Cluster;
use forebay_control::client::StagerClient;
use forebay_site_config::Admin;
use tokio::task::JoinSet;

#[cfg(test)]
pub(crate) use self::invocation::Request;
pub use self::ldap::Directory;
pub use self::route::{Action, Field, Kind, Method, Route, Scope, View};
pub use self::table::ROUTES;
pub(crate) use self::tokens::write_private;
pub use self::tokens::{Role, Token, TokenError, TokenOrganization, Tokens};
use crate::monitor;
use crate::operations::ConnectionFlags;
use crate::webhook::Webhook;

/// The installation that the daemon manages.
#[derive(Clone)]
pub struct Target {
    pub cluster: Cluster,
    pub key: forebay_net::ClusterKey,
    /// Its stager and that one's filesystem, if it has one.
    pub stager: Option<(StagerClient, String)>,
    /// Where users sign in, if they can.
    pub directory: Option<Directory>,
    /// How operations reach it.
    pub flags: ConnectionFlags,
}

/// A running daemon. Dropping it stops it.
pub struct Daemon(JoinSet<()>);

impl Daemon {
    /// Starts the monitor, the webhook if there is one, and the API if there is a `listener`.
    pub fn start(settings: &Admin, listener: Option<std::net::TcpListener>, target: Target) -> anyhow::Result<Self> {
        make_state(&settings.state)?;
        let mut tasks = JoinSet::new();
        let (publisher, observed) = tokio::sync::watch::channel(monitor::Observed::default());
        let mut own = monitor::OwnParts::default();
        if let Some(listener) = listener {
            let acceptor = own.certificate.insert(tls::load(&settings.certificate, &settings.key)?).acceptor();
            Tokens::at(&settings.tokens).list()?;
            target.directory.iter().try_for_each(Directory::check_files)?;
            listener.set_nonblocking(true)?;
            let router = handler::router(settings, target.clone(), observed);
            tasks.spawn(tls::serve(tokio::net::TcpListener::from_std(listener)?, acceptor, router));
        }
        if !settings.webhook.is_empty() {
            let cursor_file = settings.state.join("webhook.json");
            let webhook = match settings.webhook_file() {
                Some(file) => Webhook::from_file(file, cursor_file)?,
                None => Webhook::new(&settings.webhook, cursor_file)?,
            };
            own.webhook_failure = Some(webhook.failure());
            tasks.spawn(webhook.run(target.cluster.clone()));
        }
        tasks.spawn(monitor::run(
            target.cluster,
            target.stager.map(|(stager, _)| stager),
            own,
            settings.state.clone(),
            publisher,
        ));
        Ok(Self(tasks))
    }

    /// Starts a daemon for a trial on the loopback address, with a self-signed certificate and all files in `dir`.
    /// Also returns the dashboard's address, which contains a new read-only token.
    pub fn start_trial(dir: &Path, listener: std::net::TcpListener, target: Target) -> anyhow::Result<(Self, String)> {
        const TOKEN: &str = "dashboard";
        make_state(dir)?;
        let (certificate, key, tokens) = (dir.join("admin.crt"), dir.join("admin.key"), dir.join("tokens.json"));
        let settings = Admin { certificate, key, tokens, state: dir.to_owned(), ..Admin::default() };
        tls::self_sign(&settings.certificate, &settings.key)?;
        let tokens = Tokens::at(&settings.tokens);
        if tokens.list()?.iter().any(|token| token.name == TOKEN) {
            tokens.revoke(TOKEN)?;
        }
        let url = format!("https://{}/#token={}", listener.local_addr()?, tokens.create(TOKEN, Role::ReadOnly, None)?);
        Ok((Self::start(&settings, Some(listener), target)?, url))
    }

    /// Waits until a part of the daemon fails.
    pub async fn failure(&mut self) -> anyhow::Error {
        match self.0.join_next().await {
            Some(Err(error)) => anyhow::anyhow!("the admin daemon failed: {error}"),
            _ => anyhow::anyhow!("a part of the admin daemon stopped; see its log"),
        }
    }
}

fn make_state(dir: &Path) -> anyhow::Result<()> {
    let failed = || format!("cannot create the state directory {}", dir.display());
    // The parent is shared with the stager, and Slurm's user must be able to enter it.
    dir.parent().map_or(Ok(()), std::fs::create_dir_all).with_context(failed)?;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(failed)
}
