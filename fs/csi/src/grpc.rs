//! Serves the calls of CSI. All are unary, so gRPC is only HTTP/2 with five bytes in front of each message.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use forebay_net::metrics::Page;
use forebay_wire::metrics::{Kind, Metric};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http2;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use prost::Message;
use tokio::net::UnixListener;

use crate::proto;
use crate::status::{Code, Result, status};

const CALLS: Metric =
    Metric { name: "forebay_csi_calls_total", kind: Kind::Counter, help: "Calls that the plugin has answered." };
const MESSAGE_MAX_BYTES: usize = 1 << 20;
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// Numbers of the specification.
const CONTROLLER_SERVICE: i32 = 1;
const ONLINE_EXPANSION: i32 = 1;

/// The controller's or the node's service.
pub trait Plugin: Send + Sync + 'static {
    /// Its name in the path of a call.
    const SERVICE: &'static str;

    /// Returns the encoded reply.
    fn call(self: Arc<Self>, method: &str, request: Bytes) -> impl Future<Output = Result<Vec<u8>>> + Send;

    /// Fails if the plugin cannot work.
    fn probe(self: Arc<Self>) -> impl Future<Output = Result<()>> + Send;

    fn add_metrics(&self, _: &mut Page) {}
}

pub fn decode<T: Message + Default>(request: Bytes) -> Result<T> {
    T::decode(request).map_err(|error| status!(InvalidArgument, "the request is malformed: {error}"))
}

pub fn encode(reply: Result<impl Message>) -> Result<Vec<u8>> {
    reply.map(|reply| reply.encode_to_vec())
}

/// The reply that lists the calls with these numbers.
pub fn capabilities(numbers: impl IntoIterator<Item = i32>) -> proto::Capabilities {
    let one = |number| proto::Capability { service: Some(proto::Kind { r#type: number }), volume_expansion: None };
    proto::Capabilities { capabilities: numbers.into_iter().map(one).collect() }
}

pub fn unknown(method: &str) -> crate::status::Status {
    status!(Unimplemented, "this plugin does not have the call {method}")
}

/// Replaces the socket of an earlier process. Only root may connect.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

pub struct Server<P> {
    driver: String,
    plugin: Arc<P>,
    /// By method and code.
    calls: Mutex<BTreeMap<(String, String), u64>>,
}

async fn message_of(body: Incoming) -> Result<Bytes> {
    let collected = Limited::new(body, MESSAGE_MAX_BYTES).collect().await;
    let framed = collected
        .map_err(|error| status!(ResourceExhausted, "the request is broken or over 1 MiB: {error}"))?
        .to_bytes();
    match framed.split_first_chunk::<5>() {
        Some(([0, len @ ..], rest)) if u32::from_be_bytes(*len) as usize == rest.len() => Ok(framed.slice(5..)),
        _ => Err(status!(InvalidArgument, "the request is not one uncompressed message")),
    }
}

impl<P: Plugin> Server<P> {
    pub fn new(driver: String, plugin: Arc<P>) -> Self {
        Self { driver, plugin, calls: Mutex::default() }
    }

    pub fn metrics(&self) -> Page {
        let mut page = Page::default();
        for ((method, code), count) in self.calls.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            page.add(CALLS, &[("method", method), ("code", code)], count);
        }
        self.plugin.add_metrics(&mut page);
        page
    }

    async fn dispatch(&self, service: &str, method: &str, body: Incoming) -> Result<Vec<u8>> {
        let request = message_of(body).await?;
        match (service, method) {
            ("Identity", "GetPluginInfo") => encode(Ok(proto::PluginInfo {
                name: self.driver.clone(),
                vendor_version: env!("CARGO_PKG_VERSION").into(),
            })),
            ("Identity", "GetPluginCapabilities") => {
                let mut all = capabilities([CONTROLLER_SERVICE]);
                let volume_expansion = Some(proto::Kind { r#type: ONLINE_EXPANSION });
                all.capabilities.push(proto::Capability { service: None, volume_expansion });
                encode(Ok(all))
            }
            ("Identity", "Probe") => encode(
                self.plugin.clone().probe().await.map(|()| proto::Probed { ready: Some(proto::Flag { value: true }) }),
            ),
            _ if service == P::SERVICE => self.plugin.clone().call(method, request).await,
            _ => Err(unknown(method)),
        }
    }

    /// The frames of a reply.
    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Vec<Frame<Bytes>> {
        let (head, body) = request.into_parts();
        let (service, method) =
            head.uri.path().strip_prefix("/csi.v1.").and_then(|it| it.split_once('/')).unwrap_or_default();
        let (result, mut trailers) = (self.dispatch(service, method, body).await, HeaderMap::new());
        let code = result.as_ref().err().map(|status| status.code);
        if code != Some(Code::Unimplemented) {
            let word = code.map_or("OK".into(), |code| format!("{code:?}"));
            let name = if method.len() <= 32 { method } else { "other" };
            *self.calls.lock().unwrap_or_else(PoisonError::into_inner).entry((name.into(), word)).or_default() += 1;
        }
        trailers.insert("grpc-status", HeaderValue::from(code.map_or(0, |code| code as u16)));
        let data = result.inspect_err(|status| {
            tracing::info!(method, reason = status.message, "a call has not succeeded");
            let text = HeaderValue::try_from(utf8_percent_encode(&status.message, ESCAPED).to_string());
            trailers.extend(text.ok().map(|text| (hyper::header::HeaderName::from_static("grpc-message"), text)));
        });
        let data = data.ok().map(|reply| [&[0][..], &(reply.len() as u32).to_be_bytes(), &reply].concat());
        data.map(|data| Frame::data(data.into())).into_iter().chain([Frame::trailers(trailers)]).collect()
    }

    pub async fn serve(self: Arc<Self>, listener: UnixListener) -> io::Error {
        loop {
            let (stream, server) = match listener.accept().await {
                Ok((stream, _)) => (stream, self.clone()),
                Err(error) => return error,
            };
            let service = hyper::service::service_fn(move |request| {
                // In a task of its own, a call is not dropped between two steps when its caller gives up.
                let answering = tokio::spawn(server.clone().answer(request));
                async {
                    let frames = answering.await?.into_iter().map(Ok::<_, !>);
                    let mut response = Response::new(StreamBody::new(futures::stream::iter(frames)));
                    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
                    Ok::<_, tokio::task::JoinError>(response)
                }
            });
            tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service));
        }
    }
}
