//! Limits how long a request's body may stall, and how much of it `s3s` may buffer.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::Request;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::Sleep;

use super::STALL_TIME;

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

struct Watched {
    inner: Incoming,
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
        let bytes = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
        if self.backlog.0.fetch_add(bytes as u64, Relaxed) > BACKLOG_MAX_BYTES {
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
    request.map(|inner| s3s::Body::http_body(Watched { inner, backlog, stall: None }))
}
