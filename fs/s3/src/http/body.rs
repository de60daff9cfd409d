//! Limits how long a request's body may stall and how much of it `s3s` may buffer, and verifies an XML body.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use s3s::S3Request;
use tokio::time::Sleep;

use super::STALL_TIME;
use crate::checksum::{Expected, Hasher};
use crate::error::Result;

/// `s3s` holds a whole signed chunk of an `aws-chunked` body, and the client chooses its size.
const BACKLOG_MAX_BYTES: u64 = 17 << 20;

/// The bytes of a body that have arrived, and that its handler has not seen. It is an extension of the request.
#[derive(Clone, Default)]
pub struct Backlog(Arc<AtomicU64>);

impl Backlog {
    pub fn clear(&self) {
        self.0.store(0, Relaxed);
    }
}

/// A copy of an XML body, which `s3s` parses without a look at its checksums. It is an extension of the request.
#[derive(Clone, Default)]
struct Document(Arc<Mutex<Vec<u8>>>);

/// Fails if the request's XML body does not have the checksums that it announces.
pub fn verify_document<T>(request: S3Request<T>) -> Result<S3Request<T>> {
    if let Some(document) = request.extensions.get::<Document>() {
        let expected = Expected::of(&request.headers)?;
        let mut hasher = Hasher::new(expected.algorithm);
        hasher.update(&document.0.lock().unwrap_or_else(PoisonError::into_inner));
        expected.verify(&hasher.finish(), None)?;
    }
    Ok(request)
}

struct Watched {
    inner: Incoming,
    document: Option<Document>,
    backlog: Backlog,
    /// Runs while the handler waits for the client.
    stall: Option<Pin<Box<Sleep>>>,
}

impl Body for Watched {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(context) else {
            // A timeout: a client that stops sending must not keep its connection and its file.
            ready!(self.stall.get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_TIME))).as_mut().poll(context));
            return Poll::Ready(Some(Err(io::Error::other("the client has sent nothing for 60 s"))));
        };
        self.stall = None;
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(&[][..], Bytes::as_ref);
        if let Some(document) = &self.document {
            document.0.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(data);
        }
        if self.backlog.0.fetch_add(data.len() as u64, Relaxed) > BACKLOG_MAX_BYTES {
            return Poll::Ready(Some(Err(io::Error::other("a signed chunk has more than 16 MiB: send smaller ones"))));
        }
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

pub fn watched(mut request: Request<Incoming>) -> s3s::HttpRequest {
    let backlog = Backlog::default();
    request.extensions_mut().insert(backlog.clone());
    let mut parameters = url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let is_xml = parameters.any(|(name, value)| (name == "delete" || name == "tagging") && value.is_empty());
    // The checksums of an `aws-chunked` body are not those of the bytes that arrive.
    let is_chunked = request.headers().contains_key("x-amz-decoded-content-length");
    let document = (is_xml && !is_chunked).then(Document::default);
    if let Some(document) = &document {
        request.extensions_mut().insert(document.clone());
    }
    request.map(|inner| s3s::Body::http_body(Watched { inner, document, backlog, stall: None }))
}
