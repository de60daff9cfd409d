//! The HTTP layer below `object_store`. It reads each response completely, with idle timeouts, and reports every failure
//! as a [`Fault`].

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use forebay_wire::store::{Secret, StoreSettings};
use futures::stream::StreamExt;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use object_store::{Certificate, ClientOptions};
use tokio::time::timeout;

use super::checksum::Checksum;
use super::fault::{Cause, Fault};
use super::xml::Element;
use super::{lock, settings};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an endpoint may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The same, if there is another endpoint to turn to, or if the endpoint is a credential provider.
const SHORT_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Extra time for assembling the parts of a large object.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(600);
/// The slowest upload of one request that does not time out.
const MIN_BYTES_PER_SEC: u64 = 128 * 1024;
/// Limit of a response that is not the data of an object.
const DOCUMENT_MAX_BYTES: u64 = 64 << 20;

/// A request extension that takes the response's body, so that `object_store` does not parse it.
#[derive(Clone, Default)]
pub(super) struct Capture(pub Arc<Mutex<Option<Bytes>>>);

/// A response extension: the object has a storage class that may be offline.
#[derive(Clone, Copy)]
pub(super) struct ArchiveClass;

/// Whether objects of a storage class may need to be restored. Google's `ARCHIVE` is online, and Azure's `Archive` is not.
pub(super) fn is_archive_class(class: &str) -> bool {
    matches!(class, "GLACIER" | "DEEP_ARCHIVE" | "Archive")
}

/// A pool of HTTP connections.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: HttpClient,
    idle: Duration,
    secrets: Arc<[Secret]>,
    /// For a credential provider: the statuses below 500 with which it reports an outage.
    provider: Option<&'static [u16]>,
    accepts_gzip: bool,
    /// A header to add to each request, and its value.
    condition: Option<(&'static str, &'static str)>,
}

impl Transport {
    /// Creates the transport to the store.
    ///
    /// Unless a request `accepts_gzip`, Google decompresses an object that is stored with that encoding, and ignores the
    /// range. Other stores' proxies could take the header as leave to compress.
    pub fn to_store(settings: &StoreSettings, accepts_gzip: bool) -> Result<Self, Fault> {
        let plain = settings.endpoints.iter().any(|endpoint| !endpoint.url.to_ascii_lowercase().starts_with("https:"));
        let idle = if settings.endpoints.len() > 1 { SHORT_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
        Ok(Self {
            client: client(settings, plain)?,
            idle,
            secrets: settings::secrets(settings),
            provider: None,
            accepts_gzip,
            condition: None,
        })
    }

    /// Creates the transport to a credential provider, which reports outages also with the `passing` statuses.
    pub fn to_provider(settings: &StoreSettings, passing: &'static [u16]) -> Result<Self, Fault> {
        Ok(Self {
            client: client(settings, true)?,
            idle: SHORT_IDLE_TIMEOUT,
            secrets: Arc::new([]),
            provider: Some(passing),
            accepts_gzip: false,
            condition: None,
        })
    }

    /// Returns a transport on the same connections that adds a condition to each request. No store needs it signed.
    pub fn on_condition(&self, header: &'static str, value: &'static str) -> Self {
        Self { condition: Some((header, value)), ..self.clone() }
    }

    /// Sends a request, and returns the response if it is a success.
    pub async fn send(&self, request: HttpRequest) -> Result<(Parts, Bytes), Fault> {
        self.exchange(request).await.map_err(|fault| match self.provider {
            Some(passing) => fault.of_provider(passing),
            None => fault,
        })
    }

    async fn exchange(&self, mut request: HttpRequest) -> Result<(Parts, Bytes), Fault> {
        let reads_object = [Method::GET, Method::HEAD].contains(request.method()) && request.uri().query().is_none();
        if self.accepts_gzip && reads_object {
            request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        if let Some((header, value)) = self.condition {
            request.headers_mut().insert(header, HeaderValue::from_static(value));
        }
        let range = requested_range(request.headers());
        let token = request.headers().get("x-amz-security-token").cloned();
        let completes =
            request.method() == Method::POST && request.uri().query().is_some_and(|q| q.contains("uploadId"));
        let idle = if completes { COMPLETE_TIMEOUT } else { self.idle };
        let wait = idle + Duration::from_secs(request.body().content_length() as u64 / MIN_BYTES_PER_SEC);
        let response = timeout(wait, self.client.execute(request)).await.map_err(|_| silent(wait))?;
        let (mut parts, body) = response.map_err(|error| Fault::of_network(&error))?.into_parts();
        let range_bytes = range.filter(|_| parts.status.is_success()).map(|range| accept_range(&mut parts, range));
        let range_bytes = range_bytes.transpose()?;
        let expected = range_bytes.unwrap_or(0).min(DOCUMENT_MAX_BYTES);
        let body = collect(body, expected, range_bytes.unwrap_or(DOCUMENT_MAX_BYTES), idle).await?;
        // The store sends its status before it assembles the parts, and a failure afterwards in the body.
        let failed_late = completes && Element::parse(&body).is_some_and(|root| root.name == "Error");
        if !parts.status.is_success() || failed_late {
            let known = self.secrets.iter().map(|secret| secret.0.as_str());
            let secrets: Vec<&str> = known.chain(token.as_ref().and_then(|token| token.to_str().ok())).collect();
            return Err(Fault::of_response(parts.status.as_u16(), &parts.headers, &body, &secrets));
        }
        Ok((parts, body))
    }
}

fn client(settings: &StoreSettings, allow_http: bool) -> Result<HttpClient, Fault> {
    let mut options =
        ClientOptions::new().with_allow_http(allow_http).with_connect_timeout(CONNECT_TIMEOUT).with_timeout_disabled();
    if !settings.ca_pem.is_empty() {
        let certificates = Certificate::from_pem_bundle(settings.ca_pem.as_bytes()).unwrap_or_default();
        if certificates.is_empty() {
            return Err(Fault::new(Cause::Rejected, "the CA file holds no certificate in PEM format"));
        }
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    // The client cannot be built from an empty system store. Without that store, plain HTTP works, and an HTTPS request
    // fails with an unknown issuer.
    let connect = |options: &ClientOptions| ReqwestConnector::default().connect(options);
    Ok(connect(&options).or_else(|_| connect(&options.with_no_system_certificates(true)))?)
}

fn silent(wait: Duration) -> Fault {
    Fault::new(Cause::Unreachable, &format!("no response for {} s", wait.as_secs()))
}

/// Returns the first and last byte of a `Range` header.
fn requested_range(headers: &HeaderMap) -> Option<(u64, u64)> {
    let (first, last) = headers.get(RANGE)?.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}

/// Returns the most bytes that the response to a range request may have. Some stores answer a request for all of an
/// object as if it had no range.
fn accept_range(parts: &mut Parts, (first, last): (u64, u64)) -> Result<u64, Fault> {
    if parts.status == StatusCode::OK && !parts.headers.contains_key(CONTENT_RANGE) {
        let length = parts.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
        let whole = HeaderValue::from_str(&format!("bytes 0-{last}/{}", last + 1)).ok();
        let Some(whole) = whole.filter(|_| first == 0 && length == Some(last + 1)) else {
            return Err(Fault::new(Cause::Rejected, "the store does not honour range requests for this object"));
        };
        parts.headers.insert(CONTENT_RANGE, whole);
    }
    parts.status = StatusCode::PARTIAL_CONTENT;
    Ok(last.saturating_sub(first) + 1)
}

/// Reads a body of at most `limit` bytes, which probably has `expected` bytes. Each piece is copied and released at once,
/// so that the connection reuses its buffer.
async fn collect(body: HttpResponseBody, expected: u64, limit: u64, idle: Duration) -> Result<Bytes, Fault> {
    let (mut stream, mut whole) = (body.bytes_stream(), BytesMut::with_capacity(expected as usize));
    while let Some(piece) = timeout(idle, stream.next()).await.map_err(|_| silent(idle))? {
        let piece = piece.map_err(|error| Fault::of_network(&error))?;
        if (whole.len() + piece.len()) as u64 > limit {
            return Err(Fault::new(
                Cause::Rejected,
                &format!("the response is longer than the {limit} bytes expected"),
            ));
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.freeze())
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let capture = request.extensions().get::<Capture>().cloned();
        let (mut parts, mut body) = self.send(request).await.map_err(|e| HttpError::new(HttpErrorKind::Unknown, e))?;
        if let Some(capture) = capture {
            *lock(&capture.0) = Some(std::mem::take(&mut body));
        }
        // `object_store` refuses to read an object that has non-ASCII metadata, such as a file name.
        let foreign = parts.headers.iter().filter(|(_, value)| value.to_str().is_err());
        for name in foreign.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            parts.headers.remove(name);
        }
        let class = parts.headers.get("x-amz-storage-class").or(parts.headers.get("x-ms-access-tier"));
        let offline = class.is_some_and(|class| class.to_str().is_ok_and(is_archive_class));
        if offline || parts.headers.contains_key("x-amz-archive-status") {
            parts.extensions.insert(ArchiveClass);
        }
        if let Some(checksum) = Checksum::of_response(&parts.headers) {
            parts.extensions.insert(checksum);
        }
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
#[path = "transport_tests.rs"]
mod tests;
