//! `forebay-s3`: serves directories of Forebay filesystems as S3 buckets, through the client library.
//!
//! A gateway keeps no state of its own, so any gateway can serve any request. `s3s` parses requests and verifies their
//! signatures. [`bucket`] turns a request's key into a POSIX user, and the shards check every call for that user.
//! `docs/internals/s3.md` has the design.
#![forbid(unsafe_code)]

mod bucket;
mod catalog;
mod checksum;
mod error;
mod files;
mod gateway;
mod http;
mod key;
mod list;
mod mounts;
mod multipart;
mod object;
mod parameters;
mod record;
mod service;
mod settings;
mod usage;
mod users;
mod xml;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use clap::Parser;
use forebay_net::metrics::MetricsListener;
use forebay_program::console;
use forebay_program::processor::{self, Library};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::gateway::Gateway;
use crate::settings::{Arguments, Settings};

fn main() -> ExitCode {
    forebay_program::write_manuals_if_requested::<Arguments>();
    let arguments = Arguments::try_parse().unwrap_or_else(|error| console::exit_for_usage(&error));
    processor::require("forebay-s3", &[Library::ErasureCoding], 1);
    forebay_program::panics::abort_on_panic(None);
    console::exit_code("forebay-s3", run(arguments).err().as_deref().map(|error| error as _))
}

fn run(arguments: Arguments) -> anyhow::Result<()> {
    // `s3s` logs each 404 as an error, and the signatures of requests at the level debug.
    let filter = EnvFilter::try_from_env("FOREBAY_LOG").unwrap_or_else(|_| EnvFilter::new("info"));
    let filter = filter.add_directive("s3s=off".parse()?).add_directive("access=info".parse()?);
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| console::Log).with_ansi(false).init();
    let settings = Settings::of(arguments)?;
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(serve(settings))
}

async fn serve(settings: Settings) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = tokio::net::TcpListener::bind(settings.listen).await;
    let listener = listener.with_context(|| format!("cannot listen on {}", settings.listen))?;
    let gateway = Gateway::start(&settings).await?;
    if let Some(address) = settings.metrics {
        let (metrics, gateway) = (MetricsListener::bind(address).await.context("--metrics")?, gateway.clone());
        let certificate = settings.tls.clone();
        tokio::spawn(metrics.serve(move || {
            let mut page = gateway.usage.page(gateway.catalog.is_current());
            if let Some(end_s) = certificate.as_ref().and_then(|it| it.end_s()) {
                page.add(forebay_wire::metrics::S3_CERTIFICATE_END, &[], end_s.max(0).cast_unsigned());
            }
            std::future::ready(page)
        }));
    }
    tracing::info!(address = %listener.local_addr()?, "listening");
    forebay_program::service::notify_ready();
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
    };
    http::serve(listener, Arc::new(http::Server::new(gateway.clone(), settings)), stop).await;
    gateway.mounts.unmount_all().await;
    Ok(())
}
