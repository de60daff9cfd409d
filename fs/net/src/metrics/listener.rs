//! An HTTP listener that serves only `GET /metrics`, within fixed limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Page;

/// Most connections that are served at once. Others wait in the kernel's queue.
const CONNECTIONS: usize = 16;
/// Longest life of a connection, which carries one request.
const DEADLINE: Duration = Duration::from_secs(10);
/// Largest request head, in bytes.
const REQUEST_BYTES: usize = 16 << 10;
/// Pause after a failed `accept`, such as for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A bound metrics port.
#[derive(Debug)]
pub struct MetricsListener(TcpListener);

impl MetricsListener {
    /// Binds the port. The error names the address.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let explain = |error: io::Error| {
            let text = format!("cannot serve metrics at {address}: {error}; choose a free port on a local address");
            io::Error::new(error.kind(), text)
        };
        let listener = TcpListener::bind(address).await.map_err(explain)?;
        tracing::info!(at = %listener.local_addr()?, "serving metrics");
        Ok(Self(listener))
    }

    /// Returns the bound address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Serves until dropped, and calls `collect` for each scrape.
    pub async fn serve<C, F>(self, collect: C)
    where
        C: Fn() -> F + Send + Sync + 'static,
        F: Future<Output = Page> + Send + 'static,
    {
        let collect = Arc::new(collect);
        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= CONNECTIONS {
                connections.join_next().await;
            }
            let Ok((stream, _)) = self.0.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let collect = collect.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let page = match (request.uri().path() == "/metrics", request.method() == Method::GET) {
                    (true, true) => Ok(collect()),
                    (true, false) => Err(StatusCode::METHOD_NOT_ALLOWED),
                    (false, _) => Err(StatusCode::NOT_FOUND),
                };
                respond(page)
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .max_buf_size(REQUEST_BYTES)
                .serve_connection(TokioIo::new(stream), service);
            // A failed connection concerns only its caller.
            connections.spawn(async move { timeout(DEADLINE, connection).await.is_ok() });
        }
    }
}

async fn respond<F: Future<Output = Page>>(page: Result<F, StatusCode>) -> Result<Response<Full<Bytes>>, !> {
    let (status, text) = match page {
        Ok(page) => (StatusCode::OK, page.await.into_text()),
        Err(status) => (status, "only GET /metrics is served here\n".to_owned()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    Ok(response)
}
