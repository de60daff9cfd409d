//! A host's side of one RDMA link.
//!
//! The host starts every transfer: an RDMA READ for a request's payload, and an RDMA WRITE chained to the reply for
//! the reply's. As over TCP, a request that has reached the handler is carried out even if the link ends.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_rdma::{Completed, VerbsError};
use forebay_types::limits::{BLOCK_BYTES, PAYLOAD_MAX_BYTES};
use forebay_wire::frame::Service;
use forebay_wire::frame::rdma::{CREDITS, INLINE_BYTES, Outcome, Payload, Remote, Reply, Request, Seal};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::{JoinError, JoinSet};

use super::envelope::{self, Envelope, Unreadable};
use super::fabric::QueuePair;
use super::port::Shared;
use crate::seal::Altered;
use crate::server::{Handler, PeerInfo};

/// Why a host ends a link.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Verbs(#[from] VerbsError),
    #[error(transparent)]
    Message(#[from] Unreadable),
    #[error(transparent)]
    Payload(#[from] Altered),
    #[error("a request ended without a reply: {0}")]
    Handler(#[from] JoinError),
    #[error("the caller broke the protocol: {0}")]
    Protocol(&'static str),
}

/// What a request needs from the queue pair next. A permit is one of the host's transfers.
enum Step {
    Read(Request, Option<Seal>, Remote, OwnedSemaphorePermit),
    Reply { id: u64, body: Bytes, payload: Bytes, write: Option<(Remote, Option<Seal>, OwnedSemaphorePermit)> },
}

struct ServedLink {
    pair: Box<dyn QueuePair>,
    envelope: Envelope,
    port: Arc<Shared>,
    handler: Arc<dyn Handler>,
    peer: Arc<PeerInfo>,
    steps: JoinSet<Step>,
    /// By request id.
    reading: HashMap<u64, (Request, Option<Seal>, OwnedSemaphorePermit)>,
    writing: HashMap<u64, OwnedSemaphorePermit>,
    /// Requests whose replies have not been posted.
    unanswered: usize,
    /// Replies that have not completed.
    unsent: usize,
}

/// Serves a link until it fails or the sender of `open` is dropped.
pub(super) async fn run(
    pair: Box<dyn QueuePair>,
    envelope: Envelope,
    port: Arc<Shared>,
    handler: Arc<dyn Handler>,
    peer: Arc<PeerInfo>,
    open: watch::Receiver<()>,
) {
    let (steps, reading, writing) = (JoinSet::new(), HashMap::new(), HashMap::new());
    let mut link =
        ServedLink { pair, envelope, port, handler, peer, steps, reading, writing, unanswered: 0, unsent: 0 };
    match link.run(open).await {
        Ok(()) => {}
        Err(Fault::Verbs(error)) => tracing::debug!(name = link.peer.name, %error, "RDMA link lost"),
        Err(error) => tracing::warn!(name = link.peer.name, %error, "RDMA link closed"),
    }
    let mut steps = std::mem::take(&mut link.steps);
    // Frees the link's permits, for which its own steps may be waiting.
    drop(link);
    while steps.join_next().await.is_some() {}
}

impl ServedLink {
    async fn run(&mut self, mut open: watch::Receiver<()>) -> Result<(), Fault> {
        loop {
            tokio::select! {
                completed = poll_fn(|context| self.pair.poll_next(context)) => self.complete(completed?)?,
                Some(step) = self.steps.join_next() => self.perform(step?)?,
                _ = open.changed() => return Ok(()),
            }
        }
    }

    fn complete(&mut self, completed: Completed) -> Result<(), Fault> {
        match completed {
            Completed::Received(message) => {
                let (request, seal) = self.envelope.unpack(message)?;
                self.receive(request, seal)?;
            }
            Completed::Read(id, payload) => {
                let (request, seal, _permit) =
                    self.reading.remove(&id).ok_or(Fault::Protocol("a repeated request id"))?;
                let payload = self.envelope.open(payload, seal, false)?;
                self.handle(request, payload);
            }
            Completed::Sent(id) => {
                self.unsent -= 1;
                self.writing.remove(&id);
            }
        }
        Ok(())
    }

    fn receive(&mut self, request: Request, seal: Option<Seal>) -> Result<(), Fault> {
        // A caller can use a credit again before the completion of the reply that returned it has been seen here.
        if self.unanswered >= CREDITS || self.unsent > 2 * CREDITS {
            return Err(Fault::Protocol("more requests than credits"));
        }
        self.unanswered += 1;
        // The probe of a new link.
        if request.body.is_empty() && matches!(request.payload, Payload::Inline(_)) {
            let Request { id, body, payload, .. } = request;
            let echo = self.envelope.pack(&Reply { id, outcome: Outcome::Done { body, payload } }, None);
            return self.send(id, echo.ok_or(Fault::Protocol("a probe that is too long"))?, None);
        }
        self.port.rdma_requests.fetch_add(1, Ordering::Relaxed);
        match request.payload.clone() {
            // Handlers get a payload of a block or more on a block boundary, as over TCP.
            Payload::Inline(payload) if payload.len() >= BLOCK_BYTES => {
                self.handle(request, BufferPool::global().copy_in(&payload));
            }
            Payload::Inline(payload) => self.handle(request, payload),
            Payload::Remote(from) if !(1..=PAYLOAD_MAX_BYTES).contains(&(from.len as usize)) => {
                return Err(Fault::Protocol("a payload that is empty or over the limit"));
            }
            Payload::Remote(from) => match self.port.transfers.clone().try_acquire_owned() {
                Ok(permit) => self.perform(Step::Read(request, seal, from, permit))?,
                Err(_) => {
                    let port = self.port.clone();
                    self.steps.spawn(async move { Step::Read(request, seal, from, permit(&port).await) });
                }
            },
        }
        Ok(())
    }

    fn handle(&mut self, request: Request, payload: Bytes) {
        let (port, handler, peer) = (self.port.clone(), self.handler.clone(), self.peer.clone());
        port.rdma_bytes.fetch_add(payload.len() as u64, Ordering::Relaxed);
        let is_sealed = self.envelope.is_sealed();
        self.steps.spawn(async move {
            let deadline = Duration::from_millis(request.deadline_ms.into());
            let (body, mut payload) = handler.handle(&peer, Service::Chunk, request.body, payload, deadline).await;
            let write = match request.target {
                Some(to) if (INLINE_BYTES + 1..=to.len as usize).contains(&payload.len()) => {
                    let (to, permit) = (Remote { len: payload.len() as u32, ..to }, permit(&port).await);
                    if !is_sealed {
                        Some((to, None, permit))
                    } else if let Some((sealed, seal)) = envelope::seal(&payload.clone().into()) {
                        payload = sealed;
                        Some((to, Some(seal), permit))
                    } else {
                        None
                    }
                }
                _ => None,
            };
            Step::Reply { id: request.id, body: body.into(), payload, write }
        });
    }

    fn perform(&mut self, step: Step) -> Result<(), Fault> {
        match step {
            Step::Read(request, seal, from, permit) => {
                if !self.pair.read(request.id, from)? {
                    return self.decline(request.id, false);
                }
                self.reading.insert(request.id, (request, seal, permit));
                Ok(())
            }
            Step::Reply { id, body, payload, write: Some((to, seal, permit)) } => {
                let Some((data, _)) = self.pair.registered(payload) else { return self.decline(id, true) };
                self.writing.insert(id, permit);
                self.reply(id, body, Payload::Remote(to), seal, Some((data, to)))
            }
            Step::Reply { id, payload, .. } if payload.len() > INLINE_BYTES => self.decline(id, true),
            Step::Reply { id, body, payload, .. } => self.reply(id, body, Payload::Inline(payload), None, None),
        }
    }

    fn reply(
        &mut self,
        id: u64,
        body: Bytes,
        payload: Payload,
        seal: Option<Seal>,
        write: Option<(Bytes, Remote)>,
    ) -> Result<(), Fault> {
        let bytes = match &payload {
            Payload::Inline(payload) => payload.len() as u64,
            Payload::Remote(written) => written.len.into(),
        };
        let reply = Reply { id, outcome: Outcome::Done { body, payload } };
        let Some(message) = self.envelope.pack(&reply, seal.as_ref()) else { return self.decline(id, true) };
        self.port.rdma_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.send(id, message, write)
    }

    fn decline(&mut self, id: u64, handled: bool) -> Result<(), Fault> {
        let message = self.envelope.pack(&Reply { id, outcome: Outcome::UseTcp { handled } }, None);
        self.send(id, message.expect("a few bytes fit"), None)
    }

    fn send(&mut self, id: u64, message: Vec<u8>, write: Option<(Bytes, Remote)>) -> Result<(), Fault> {
        self.unanswered -= 1;
        self.unsent += 1;
        Ok(self.pair.send(id, message, write)?)
    }
}

async fn permit(port: &Shared) -> OwnedSemaphorePermit {
    port.transfers.clone().acquire_owned().await.expect("never closed")
}
