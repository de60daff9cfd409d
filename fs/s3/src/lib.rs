//! `forebay-s3`: serves directories of Forebay filesystems as S3 buckets, through the client library.
//!
//! A gateway keeps no state of its own, so any gateway can serve any request. `s3s` parses requests and verifies their
//! signatures. [`bucket`] turns a request's key into a POSIX user, and the shards check every call for that user.
//! The gateway takes no delegations, so each change of a name is durable when it returns.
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

use std::sync::Arc;

use anyhow::Context;
use forebay_net::metrics::MetricsListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::gateway::Gateway;
pub use crate::settings::Arguments;
use crate::settings::Settings;

/// Log filters that `FOREBAY_LOG` cannot override. `s3s` logs each 404 as an error, and the signatures of requests at the
/// level debug.
pub const LOG_FILTERS: &[&str] = &["s3s=off", "access=info"];

/// Serves until a signal stops the gateway.
pub fn run(arguments: Arguments) -> anyhow::Result<()> {
    let settings = Settings::of(arguments)?;
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(serve(settings))
}

async fn serve(settings: Settings) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let listener = forebay_net::listen(settings.listen).await;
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
