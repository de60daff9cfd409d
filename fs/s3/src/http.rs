//! The listener: connections and their limits, the readiness check, and a graceful stop.

mod body;
mod exchange;
mod screen;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use forebay_net::https::Connections;
use hyper::body::Incoming;
use hyper::header::AUTHORIZATION;
use hyper::server::conn::http1;
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use s3s::service::S3Service;
use s3s::{Body, HttpResponse};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

pub use self::body::{Backlog, verify_document};
use self::exchange::Exchange;
pub use self::exchange::Signer;
use crate::gateway::Gateway;
use crate::settings::Settings;

/// The most open connections, and the most from one address, which may be a load balancer.
const CONNECTIONS: usize = 512;
const CONNECTIONS_PER_ADDRESS: usize = 256;
/// The size of a connection's buffers, and so of a request's headers.
const BUFFER_BYTES: usize = 256 << 10;
/// Time for the TLS handshake, for a request's headers, and for the next request.
const HEADER_TIME: Duration = Duration::from_secs(30);
/// How long a client may send nothing of a body, or take nothing of a reply.
const STALL_TIME: Duration = Duration::from_secs(60);
/// How long the rest of a refused body is read. A reset could make the client miss the refusal.
const LINGER_TIME: Duration = Duration::from_secs(5);
/// How long requests may finish after a signal.
const STOP_TIME: Duration = Duration::from_secs(25);
/// Load balancers poll this path.
const READY_PATH: &str = "/-/ready";

pub struct Server {
    gateway: Arc<Gateway>,
    service: S3Service,
    tls: Option<TlsAcceptor>,
    access_log: bool,
}

fn plain(status: StatusCode, text: &str) -> HttpResponse {
    let mut response = HttpResponse::new(Body::from(format!("{text}\n")));
    *response.status_mut() = status;
    response
}

impl Server {
    pub fn new(gateway: Arc<Gateway>, settings: Settings) -> Self {
        Self {
            service: crate::service::build(gateway.clone(), settings.domain),
            gateway,
            tls: settings.tls.map(|certificate| certificate.acceptor()),
            access_log: settings.access_log,
        }
    }

    async fn answer(self: Arc<Self>, client: IpAddr, mut request: Request<Incoming>) -> HttpResponse {
        let is_signed = request.headers().contains_key(AUTHORIZATION) || request.uri().query().is_some();
        if request.uri().path() == READY_PATH && !is_signed {
            return match self.gateway.catalog.is_current() {
                true => plain(StatusCode::OK, "ready"),
                false => plain(StatusCode::SERVICE_UNAVAILABLE, "the gateway cannot reach the storage hosts"),
            };
        }
        let exchange = Exchange::begin(&mut request);
        let response = match screen::check(request.method(), request.uri(), request.headers()) {
            Ok(()) => self.service.call(body::watched(request)).await.ok(),
            Err(refusal) => refusal.to_http_response().ok(),
        };
        let mut response =
            response.unwrap_or_else(|| plain(StatusCode::INTERNAL_SERVER_ERROR, "cannot write the reply"));
        exchange.label(&mut response);
        if self.access_log {
            exchange.log(client, &response);
        }
        self.gateway.usage.count_reply(response.status());
        crate::xml::with_references(response)
    }

    async fn serve_socket(self: Arc<Self>, client: IpAddr, socket: TcpStream, stopping: watch::Receiver<bool>) {
        // Both only tune the connection.
        let _ = socket.set_nodelay(true);
        let _ = socket2::SockRef::from(&socket).set_tcp_user_timeout(Some(STALL_TIME));
        match self.tls.clone() {
            None => self.serve_stream(client, socket, stopping).await,
            Some(tls) => {
                if let Ok(Ok(stream)) = timeout(HEADER_TIME, tls.accept(socket)).await {
                    self.serve_stream(client, stream, stopping).await;
                }
            }
        }
    }

    async fn serve_stream(
        self: Arc<Self>,
        client: IpAddr,
        mut stream: impl AsyncRead + AsyncWrite + Unpin + Send,
        mut stopping: watch::Receiver<bool>,
    ) {
        // In a task of its own, a request is not dropped between two steps when its client goes away.
        let service = hyper::service::service_fn(move |request| {
            let answering = tokio::spawn(self.clone().answer(client, request));
            let failed = |_| plain(StatusCode::INTERNAL_SERVER_ERROR, "the request has failed: see the gateway's log");
            async move { Ok::<_, !>(answering.await.unwrap_or_else(failed)) }
        });
        {
            let mut builder = http1::Builder::new();
            builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIME).max_buf_size(BUFFER_BYTES);
            let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(&mut stream), service));
            let ended = tokio::select! {
                ended = connection.as_mut() => ended,
                _ = stopping.changed() => {
                    connection.as_mut().graceful_shutdown();
                    return drop(connection.await);
                }
            };
            if let Err(error) = ended {
                return tracing::debug!(%error, "a connection has ended");
            }
        }
        let _ = timeout(LINGER_TIME, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
    }
}

/// Serves until `stop`, and then lets the requests in progress finish.
pub async fn serve(listener: TcpListener, server: Arc<Server>, stop: impl Future<Output = ()>) {
    let (connections, mut tasks) = (Connections::new(CONNECTIONS, CONNECTIONS_PER_ADDRESS), JoinSet::new());
    let (stop_all, stopping) = watch::channel(false);
    let mut stop = std::pin::pin!(stop);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = tasks.join_next() => continue,
            () = &mut stop => break,
        };
        match accepted {
            Ok((socket, peer)) => {
                let Some(slot) = connections.admit(peer.ip()) else { continue };
                let serving = server.clone().serve_socket(peer.ip(), socket, stopping.clone());
                tasks.spawn(async move {
                    serving.await;
                    drop(slot);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                // Nothing signals that a file descriptor is free again.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
    drop(listener);
    stop_all.send_replace(true);
    let _ = timeout(STOP_TIME, async { while tasks.join_next().await.is_some() {} }).await;
}
