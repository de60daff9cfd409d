//! A real S3 server over a directory: each directory below the root is a bucket, requests are signed.
//!
//! For tests and the demo. Says `listening at <address>` on standard output once it accepts connections, and ends on
//! SIGTERM or SIGINT.
#![forbid(unsafe_code)]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::SimpleAuth;
use s3s::host::SingleDomain;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{S3Result, s3_error};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, crypto};

/// After a failed accept: the process has no descriptor free, and none tells when one is.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Serves the directories below a root as S3 buckets.
#[derive(Parser)]
struct Options {
    /// Directory that holds one directory for each bucket.
    #[arg(long)]
    root: PathBuf,
    /// Address to listen at; port 0 takes any that is free.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// The access key.
    #[arg(long)]
    access_key: String,
    /// Its secret.
    #[arg(long)]
    secret_key: String,
    /// A further access key with the same secret. It may use only keys below home/KEY, which no other may use.
    #[arg(long, value_name = "KEY")]
    user: Vec<String>,
    /// Refuse every change.
    #[arg(long)]
    read_only: bool,
    /// Serve TLS with the certificate and private key in this PEM file.
    #[arg(long)]
    tls: Option<PathBuf>,
    /// Take the bucket from host names below this domain, which includes the port.
    #[arg(long)]
    domain: Option<String>,
}

/// The policy of `--user` and `--read-only`.
struct Policy {
    users: Vec<String>,
    read_only: bool,
}

#[async_trait::async_trait]
impl S3Access for Policy {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let signer = &request.credentials().ok_or_else(|| s3_error!(AccessDenied, "Signature is required"))?.access_key;
        let uri = request.uri().to_string().replace("%2F", "/");
        // A deletion of many objects has their keys in its body.
        let is_right = |user: &String| uri.contains(&format!("home/{user}/")) == (user == signer);
        let is_own = request.s3_op().name() == "DeleteObjects" || self.users.iter().all(is_right);
        if is_own && (!self.read_only || request.method().is_safe()) {
            return Ok(());
        }
        println!("refused {signer}: {} {uri}", request.method());
        Err(s3_error!(AccessDenied))
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let files = s3s_fs::FileSystem::new(&options.root)
        .map_err(|e| anyhow::anyhow!("cannot serve {}: {e:?}", options.root.display()))?;
    let mut builder = S3ServiceBuilder::new(files);
    let mut keys = SimpleAuth::new();
    for key in options.user.iter().chain([&options.access_key]) {
        keys.register(key.clone(), options.secret_key.clone().into());
    }
    builder.set_auth(keys);
    builder.set_access(Policy { users: options.user, read_only: options.read_only });
    if let Some(domain) = &options.domain {
        builder.set_host(SingleDomain::new(domain)?);
    }
    let tls = options.tls.as_deref().map(acceptor).transpose()?;
    let listener =
        TcpListener::bind(options.listen).await.with_context(|| format!("cannot listen at {}", options.listen))?;
    println!("listening at {}", listener.local_addr()?);
    let (mut term, mut int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        () = serve(listener, builder.build(), tls) => {}
        _ = term.recv() => {}
        _ = int.recv() => {}
    }
    Ok(())
}

fn acceptor(pem: &Path) -> anyhow::Result<TlsAcceptor> {
    let chain = CertificateDer::pem_file_iter(pem)?.collect::<Result<_, _>>()?;
    let config = ServerConfig::builder_with_provider(Arc::new(crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(pem)?)?;
    Ok(Arc::new(config).into())
}

async fn serve(listener: TcpListener, service: S3Service, tls: Option<TlsAcceptor>) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((stream, _)) => {
                let (service, tls) = (service.clone(), tls.clone());
                connections.spawn(async move {
                    let http = Builder::new(TokioExecutor::new());
                    // A connection that breaks is its client's to complain about.
                    let _ = match tls {
                        Some(tls) => {
                            let Ok(stream) = tls.accept(stream).await else { return };
                            http.serve_connection(TokioIo::new(stream), service).await
                        }
                        None => http.serve_connection(TokioIo::new(stream), service).await,
                    };
                });
            }
            Err(error) => {
                eprintln!("cannot accept a connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
