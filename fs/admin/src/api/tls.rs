//! The API's certificate, and its listener.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use forebay_net::https::{Certificate, Connections};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::limits::{CONNECTIONS, CONNECTIONS_PER_ADDRESS, HEADER_BYTES, READ_TIME};
use super::tokens::write_private;

/// Loads a certificate chain and its key from PEM files.
pub fn load(certificate: &Path, key: &Path) -> anyhow::Result<std::sync::Arc<Certificate>> {
    Ok(Certificate::load((certificate, "[admin] certificate"), (key, "[admin] key"))?)
}

/// Writes a self-signed certificate for the loopback address, and its key, unless both exist.
pub fn self_sign(certificate: &Path, key: &Path) -> anyhow::Result<()> {
    if certificate.exists() && key.exists() {
        return Ok(());
    }
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()])?;
    for (path, pem) in [(key, made.signing_key.serialize_pem()), (certificate, made.cert.pem())] {
        write_private(path, pem.as_bytes()).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Serves `router` forever. Each request carries the client's `IpAddr` as an extension.
pub async fn serve(listener: TcpListener, acceptor: TlsAcceptor, router: Router) {
    let connections = Connections::new(CONNECTIONS, CONNECTIONS_PER_ADDRESS);
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("the API cannot accept a connection: {error}");
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        let Some(slot) = connections.admit(peer.ip()) else { continue };
        let (acceptor, router) = (acceptor.clone(), TowerToHyperService::new(router.clone()));
        tokio::spawn(async move {
            let _slot = slot;
            stream.set_nodelay(true).ok();
            let Ok(Ok(stream)) = tokio::time::timeout(READ_TIME, acceptor.accept(stream)).await else { return };
            let service = service_fn(move |mut request: hyper::Request<Incoming>| {
                request.extensions_mut().insert(peer.ip());
                router.call(request)
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(READ_TIME)
                .max_buf_size(HEADER_BYTES)
                .serve_connection(TokioIo::new(stream), service);
            if let Err(error) = connection.await {
                tracing::debug!("API connection from {peer} ended: {error}");
            }
        });
    }
}
