//! `forebay-csi`: Kubernetes volumes as directories of a filesystem.
//!
//! The [`controller`] creates and deletes them through the client library. On each [`node`], the plugin binds them from
//! the node's own mount into pods, so it can be restarted at any time. Neither keeps state.
#![forbid(unsafe_code)]

mod controller;
mod grpc;
mod id;
mod node;
mod status;

/// The messages of `csi.proto`.
mod proto {
    include!(concat!(env!("OUT_DIR"), "/csi.v1.rs"));
}

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use clap::{Args, Parser, Subcommand};
use forebay_net::metrics::MetricsListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::controller::Controller;
use crate::grpc::{Plugin, Server};
use crate::node::Node;

/// Give Kubernetes volumes in a Forebay filesystem. The Helm chart runs this program.
#[derive(Parser)]
#[command(name = "forebay-csi", version = forebay_program::version(), max_term_width = 100)]
pub struct Arguments {
    #[command(subcommand)]
    role: Role,
}

#[derive(Subcommand)]
enum Role {
    /// Create, expand and delete volumes.
    Controller {
        #[command(flatten)]
        listen: Listener,
        #[command(flatten)]
        settings: controller::Settings,
    },
    /// Bind volumes from this node's mount into pods.
    Node {
        #[command(flatten)]
        listen: Listener,
        /// Where the filesystem is mounted.
        #[arg(long, value_name = "DIR", default_value = "/mnt/forebay")]
        mount: PathBuf,
        /// This node's name in Kubernetes [default: the host name].
        #[arg(long, value_name = "NAME")]
        node_id: Option<String>,
    },
}

#[derive(Args)]
struct Listener {
    /// The socket to serve.
    #[arg(long, value_name = "unix://PATH", value_parser = socket)]
    endpoint: PathBuf,
    /// The driver's name. Each filesystem needs its own.
    #[arg(long, value_name = "NAME", default_value = "csi.forebay")]
    driver: String,
    /// Where to serve Prometheus metrics.
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
}

fn socket(text: &str) -> Result<PathBuf, String> {
    let path = text.strip_prefix("unix://").filter(|path| path.starts_with('/'));
    path.map(PathBuf::from).ok_or_else(|| "write it as in unix:///csi/csi.sock".into())
}

/// Serves until a signal stops the plugin.
pub fn run(Arguments { role }: Arguments) -> anyhow::Result<()> {
    let host = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let ended = runtime.block_on(async {
        match role {
            Role::Controller { listen, settings } => {
                let controller = Controller::start(settings, &format!("csi@{host}")).await?;
                let served = serve(listen, controller.clone()).await;
                controller.fs.abandon().await;
                served
            }
            Role::Node { listen, mount, node_id } => serve(listen, Node::start(mount, node_id.unwrap_or(host))).await,
        }
    });
    // A thread may be waiting for a mount that hangs.
    runtime.shutdown_background();
    ended
}

async fn serve(listen: Listener, plugin: Arc<impl Plugin>) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener =
        grpc::listen(&listen.endpoint).with_context(|| format!("cannot listen on {}", listen.endpoint.display()))?;
    let server = Arc::new(Server::new(listen.driver, plugin));
    if let Some(address) = listen.metrics {
        let (metrics, server) = (MetricsListener::bind(address).await.context("--metrics")?, server.clone());
        tokio::spawn(metrics.serve(move || std::future::ready(server.metrics())));
    }
    tracing::info!(endpoint = %listen.endpoint.display(), "listening");
    tokio::select! {
        error = server.serve(listener) => Err(error).context("cannot accept a connection"),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}
