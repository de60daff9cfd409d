//! A request's id, the fields of its error that SDKs read, and its line in the access log.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use hyper::header::{CONTENT_LENGTH, CONTENT_RANGE, HOST, RANGE};
use hyper::{HeaderMap, Method, Request, Uri};
use s3s::HttpResponse;

use crate::object::conditions::FAILED_HEADER;
use crate::object::get::set;

/// The parameters that are logged. Others may hold a signature.
const LOGGED: [&str; 6] = ["delete", "partNumber", "prefix", "tagging", "uploadId", "uploads"];

/// The key and the user of a verified signature. It is an extension of the request.
#[derive(Clone, Default)]
pub struct Signer(pub Arc<OnceLock<(String, String)>>);

pub struct Exchange {
    id: String,
    began: Instant,
    method: Method,
    uri: Uri,
    host: Option<String>,
    range: Option<String>,
    source: Option<String>,
    body_bytes: Option<u64>,
    signer: Signer,
}

fn text(headers: &HeaderMap, name: impl hyper::header::AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

fn element(name: &str, value: &str) -> String {
    format!("<{name}>{}</{name}>", value.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
}

impl Exchange {
    pub fn begin<T>(request: &mut Request<T>) -> Self {
        let signer = Signer::default();
        request.extensions_mut().insert(signer.clone());
        let headers = request.headers();
        let length = text(headers, "x-amz-decoded-content-length").or(text(headers, CONTENT_LENGTH));
        Self {
            // The gateway does not start without random numbers.
            id: format!("{:016X}", getrandom::u64().unwrap_or_default()),
            began: Instant::now(),
            method: request.method().clone(),
            uri: request.uri().clone(),
            host: text(headers, HOST).map(str::to_owned),
            range: text(headers, RANGE).map(str::to_owned),
            source: text(headers, "x-amz-copy-source").map(str::to_owned),
            body_bytes: length.and_then(|it| it.parse().ok()),
            signer,
        }
    }

    /// Adds the id to a reply, and the further fields to an error.
    pub fn label(&self, reply: &mut HttpResponse) {
        set(reply.headers_mut(), "x-amz-request-id", &self.id);
        let condition = reply.headers_mut().remove(FAILED_HEADER);
        let body = reply.body().bytes().filter(|_| reply.status().as_u16() >= 400).unwrap_or_default();
        let Some(start) = body.strip_suffix(b"</Error>") else { return };
        let mut fields = element("Resource", self.uri.path()) + &element("RequestId", &self.id);
        fields.extend(condition.and_then(|name| Some(element("Condition", name.to_str().ok()?))));
        if let Some(size) = text(reply.headers(), CONTENT_RANGE).and_then(|it| it.strip_prefix("bytes */")) {
            fields += &element("RangeRequested", self.range.as_deref().unwrap_or_default());
            fields += &element("ActualObjectSize", size);
        }
        *reply.body_mut() = [start, fields.as_bytes(), b"</Error>"].concat().into();
    }

    pub fn log(&self, client: IpAddr, reply: &HttpResponse) {
        let is_logged = |pair: &&str| LOGGED.contains(&pair.split('=').next().unwrap_or_default());
        let query: Vec<&str> = self.uri.query().unwrap_or_default().split('&').filter(is_logged).collect();
        let (key, user) = self.signer.0.get().cloned().unzip();
        let line = serde_json::json!({
            "id": self.id,
            "client": client,
            "key": key,
            "user": user,
            "method": self.method.as_str(),
            "host": self.host,
            "path": self.uri.path(),
            "query": query.join("&"),
            "source": self.source,
            "status": reply.status().as_u16(),
            "request_bytes": self.body_bytes,
            "reply_bytes": text(reply.headers(), CONTENT_LENGTH).and_then(|it| it.parse::<u64>().ok()),
            "took_ms": self.began.elapsed().as_millis() as u64,
        });
        tracing::info!(target: "access", "{line}");
    }
}
