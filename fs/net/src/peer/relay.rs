//! Calls a host through another one.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::compat::OLDEST_VERSION;
use forebay_wire::frame::Service;
use forebay_wire::relay::{Enclosed, Origin};

use super::Peer;
use crate::connection::Answer;
use crate::error::NetError;
use crate::payload::Payload;

impl Peer {
    /// The host that relays the calls to this one, if any.
    #[must_use]
    pub fn relay(&self) -> Option<Self> {
        let relay = self.shared.had_relay.load(Relaxed).then(|| self.shared.relay.lock())?;
        relay.unwrap_or_else(PoisonError::into_inner).upgrade().map(|shared| Self { shared })
    }

    /// Sends all further calls through `relay`, for as long as that handle exists, or directly.
    pub fn set_relay(&self, relay: Option<&Self>) {
        self.shared.had_relay.fetch_or(relay.is_some(), Relaxed);
        let relay = relay.map(|relay| Arc::downgrade(&relay.shared)).unwrap_or_default();
        *self.shared.relay.lock().unwrap_or_else(PoisonError::into_inner) = relay;
    }

    /// Whether the host answers within `deadline`, through `relay` or directly.
    pub async fn answers(&self, relay: Option<&Self>, deadline: Duration) -> bool {
        let (service, body) = (Service::Cluster, forebay_wire::encode(&ClusterRequest::Identify));
        let none = Bytes::new().into();
        match relay {
            Some(relay) => self.call_through(relay, OLDEST_VERSION, service, body, none, deadline).await.is_ok(),
            None => self.call_on((0, OLDEST_VERSION), service, body, none, deadline).await.is_ok(),
        }
    }

    /// Passes a client's request on to this host. It takes a connection of its own, so that it delays no Raft message.
    pub async fn forward(
        &self,
        (origin, request): (Origin, Enclosed),
        payload: Bytes,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        let body = forebay_wire::encode(&ClusterRequest::Relayed { origin, request });
        let lane = self.relay_lane(Service::Chunk);
        self.call_on((lane, OLDEST_VERSION), Service::Cluster, body, payload.into(), deadline).await
    }

    pub(super) async fn call_through(
        &self,
        relay: &Self,
        needs: u16,
        service: Service,
        body: Vec<u8>,
        payload: Payload,
        deadline: Duration,
    ) -> Result<Answer, NetError> {
        let request = Enclosed { service: service as u8, body: body.into() };
        let body = forebay_wire::encode(&ClusterRequest::Relay { to: self.address().into(), request });
        let answer =
            relay.call_on((relay.relay_lane(service), needs), Service::Cluster, body, payload, deadline).await?;
        let reason = match forebay_wire::decode(&answer.body) {
            Ok(ClusterReply::Relayed(body)) => return Ok(Answer { body, payload: answer.payload }),
            Ok(ClusterReply::Error(error)) => error.to_string(),
            _ => "unexpected reply".into(),
        };
        Err(NetError::Unknown {
            peer: self.address().into(),
            reason: format!("relayed by {}: {reason}", relay.address()),
        })
    }
}
