//! The calling side of one RDMA link: a task that owns the queue pair and the memory of every request on it.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_rdma::Completed;
use forebay_wire::frame::rdma::{INLINE_BYTES, Outcome, Payload, Remote, Reply, Request, Seal};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

use super::Timing;
use super::credits::{Credits, Expired};
use super::envelope::Envelope;
use super::fabric::{QueuePair, Target};
use super::route::Attempt;
use crate::connection::{Answer, Connection};

/// A request that waits for a credit.
pub(super) struct Call {
    pub body: Bytes,
    pub payload: Bytes,
    /// Present if the payload has been sealed.
    pub seal: Option<Seal>,
    /// Most bytes in the reply's payload.
    pub reply_bytes: usize,
    pub until: Instant,
    pub caller: oneshot::Sender<Attempt>,
    /// Counts the call as the link's until it is dropped.
    pub load: Arc<()>,
}

/// What a request in flight holds.
struct Held {
    caller: oneshot::Sender<Attempt>,
    source: Option<Bytes>,
    target: Option<(Box<dyn Target>, Remote)>,
    _load: Arc<()>,
}

/// A connected link. Dropping it destroys the queue pair, and only then frees the memory of its requests.
pub(super) struct Link {
    pair: Box<dyn QueuePair>,
    envelope: Envelope,
    credits: Credits<Held>,
    /// The authenticated connection that the offer came over. Either side ends the link when it ends.
    connection: Arc<Connection>,
    started: Instant,
}

impl Link {
    pub fn new(pair: Box<dyn QueuePair>, envelope: Envelope, connection: Arc<Connection>) -> Self {
        Self { pair, envelope, credits: Credits::new(), connection, started: Instant::now() }
    }

    pub fn is_sealed(&self) -> bool {
        self.envelope.is_sealed()
    }

    /// Has the host return a message that fills a packet of the largest size. Setting up a link needs only small packets,
    /// and on RoCE the caller's interface alone decides on the size of the others.
    pub async fn probe(&mut self, timing: &Timing) -> Result<(), String> {
        // Earlier hosts would take the probe for a chunk request.
        if self.connection.version() < forebay_wire::VERSION {
            return Ok(());
        }
        let (caller, _reply) = oneshot::channel();
        let (payload, until) = (Bytes::from_static(&[0; INLINE_BYTES]), Instant::now() + timing.offer);
        let call = Call { body: Bytes::new(), payload, seal: None, reply_bytes: 0, until, caller, load: Arc::new(()) };
        let id = self.credits.next_id().expect("a new link has all credits");
        let exchange = async {
            self.send(id, call)?;
            loop {
                let completed = poll_fn(|context| self.pair.poll_next(context)).await;
                if let Completed::Received(message) = completed.map_err(|error| error.to_string())? {
                    break self.receive(message);
                }
            }
        };
        let result = tokio::time::timeout_at(until, exchange).await.unwrap_or_else(|_| Err("no reply".to_owned()));
        result.map_err(|cause| {
            format!(
                "large packets do not pass ({cause}): give both interfaces and all switches between them the same MTU"
            )
        })
    }

    /// Carries calls until the link fails, which is an error, or is no longer needed.
    pub async fn run(&mut self, calls: &mut mpsc::Receiver<Call>, timing: &Timing) -> Result<(), String> {
        let mut tick = tokio::time::interval(timing.tick);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut key_superseded = std::pin::pin!(self.connection.key_superseded());
        loop {
            let next_id = self.credits.next_id();
            tokio::select! {
                completed = poll_fn(|context| self.pair.poll_next(context)) => {
                    if let Completed::Received(message) = completed.map_err(|error| error.to_string())? {
                        self.receive(message)?;
                    }
                }
                call = calls.recv(), if next_id.is_some() => match call.zip(next_id) {
                    Some((call, id)) => self.send(id, call)?,
                    None => return Ok(()),
                },
                _ = tick.tick() => {
                    match self.credits.check(self.started.elapsed(), timing, |held| held.caller.is_closed()) {
                        Some(Expired::Idle) => return Ok(()),
                        Some(Expired::Abandoned) => return Err("too many RDMA requests got no reply".to_owned()),
                        Some(Expired::Silent) => return Err("the host stopped replying over RDMA".to_owned()),
                        None => {}
                    }
                }
                // Requests in flight are repeated over TCP, and the next one makes a link with the current key.
                () = &mut key_superseded => return Ok(()),
                () = self.connection.closed() => return Err("the link's TCP connection ended".to_owned()),
            }
        }
    }

    fn send(&mut self, id: u64, call: Call) -> Result<(), String> {
        if call.caller.is_closed() {
            return Ok(());
        }
        let Some((message, source, target)) = self.prepare(id, &call) else {
            // The caller may have left just now.
            let _ = call.caller.send(Attempt::NotSent);
            return Ok(());
        };
        self.credits.take(self.started.elapsed(), Held { caller: call.caller, source, target, _load: call.load });
        self.pair.send(id, message, None).map_err(|error| error.to_string())
    }

    /// The message for a call and the memory that it names, unless the pool is full or the message too long.
    #[allow(clippy::type_complexity, reason = "the two optional fields of `Held`")]
    fn prepare(&mut self, id: u64, call: &Call) -> Option<(Vec<u8>, Option<Bytes>, Option<(Box<dyn Target>, Remote)>)> {
        let (source, payload) = if call.payload.len() <= INLINE_BYTES {
            (None, Payload::Inline(call.payload.clone()))
        } else {
            let (source, remote) = self.pair.registered(call.payload.clone())?;
            (Some(source), Payload::Remote(remote))
        };
        let target = if call.reply_bytes <= INLINE_BYTES { None } else { Some(self.pair.target(call.reply_bytes)?) };
        let left: Duration = call.until.saturating_duration_since(Instant::now());
        let request = Request {
            id,
            deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
            body: call.body.clone(),
            payload,
            target: target.as_ref().map(|(_, remote)| *remote),
        };
        Some((self.envelope.pack(&request, call.seal.as_ref())?, source, target))
    }

    fn receive(&mut self, message: Bytes) -> Result<(), String> {
        let (Reply { id, outcome }, seal) = self.envelope.unpack(message).map_err(|error| error.to_string())?;
        let held = self.credits.replied(self.started.elapsed(), id);
        let held = held.ok_or_else(|| format!("the host replied to request {id}, which is not in flight"))?;
        let attempt = match outcome {
            Outcome::UseTcp { handled: false } => Attempt::NotSent,
            Outcome::UseTcp { handled: true } => Attempt::Unknown,
            Outcome::Done { body, payload: Payload::Inline(payload) } => Attempt::Answered(Answer { body, payload }),
            Outcome::Done { body, payload: Payload::Remote(written) } => match held.target {
                Some((target, given)) if written.address == given.address && written.len <= given.len => {
                    let payload = self.envelope.open(target.into_bytes(written.len as usize), seal, true);
                    Attempt::Answered(Answer { body, payload: payload.map_err(|error| error.to_string())? })
                }
                _ => return Err(format!("the host replied to request {id} with memory that it was not given")),
            },
        };
        // A caller that has left does not mind.
        let _ = held.caller.send(attempt);
        Ok(())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let destroyed = self.pair.destroy();
        for Held { caller, source, target, .. } in self.credits.drain() {
            if !destroyed {
                std::mem::forget((source, target));
            }
            // A caller that has left does not mind.
            let _ = caller.send(Attempt::Unknown);
        }
    }
}
