//! Typed RPCs for each service: encode the request, send it, and decode the reply.
//!
//! A request that the host is too old for fails with [`NetError::Unsupported`], and is not sent.

use std::time::Duration;

use bytes::Bytes;
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, GetChunk};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::compat::Request;
use forebay_wire::frame::Service;
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::lock::{LockReply, LockRequest};
use forebay_wire::meta::{MetaAnswer, MetaRequest};
use forebay_wire::raft::{RaftReply, RaftRequest};
use forebay_wire::tier::{TierReply, TierRequest};
use serde::de::DeserializeOwned;

use crate::connection::Answer;
use crate::error::NetError;
use crate::in_place::{Destination, LandingGuard};
use crate::payload::Payload;
use crate::peer::Peer;

/// Calls a metadata shard at `peer`, waiting at most `deadline`.
pub async fn call_meta(peer: &Peer, request: &MetaRequest, deadline: Duration) -> Result<MetaAnswer, NetError> {
    Ok(call(peer, Service::Meta, request, deadline).await?.0)
}

/// Calls a drive at `peer`, waiting at most `deadline`. `payload` is the data to store, if any. Returns the reply and
/// any data read. Requests that move chunk data use RDMA if there is a link.
pub async fn call_chunk(
    peer: &Peer,
    request: &ChunkRequest,
    payload: impl Into<Payload>,
    deadline: Duration,
) -> Result<(ChunkReply, Bytes), NetError> {
    let payload = payload.into();
    let is_put = !payload.is_empty();
    if !is_put && request.gets().is_empty() {
        return call(peer, Service::Chunk, request, deadline).await;
    }
    let reply_bytes = request.gets().iter().map(GetChunk::bytes).sum();
    let body = forebay_wire::encode(request);
    let (answer, repeated) = peer.transfer(request.min_version(), body, payload, reply_bytes, deadline).await?;
    let (reply, payload) = decode(peer, answer)?;
    // Writers take a refusal to mean that the chunk will never be stored, but the copy sent over RDMA still may be.
    if let Some(error) = refusal(&reply).filter(|_| is_put && repeated) {
        let reason = format!("the RDMA link failed, and the repeated request was refused: {error}");
        return Err(NetError::Unknown { peer: peer.address().to_owned(), reason });
    }
    Ok((reply, payload))
}

/// Reads blocks of a chunk over TCP into shared memory, and returns the checksums that they should have. `None` if the
/// drive refused or the blocks did not arrive there; [`call_chunk`] then gets them or the reason. Nothing is written once
/// this future has ended or is dropped.
pub async fn get_chunk_in_place(
    peer: &Peer,
    get: GetChunk,
    to: Destination,
    deadline: Duration,
) -> Result<Option<Vec<u32>>, NetError> {
    if peer.relay().is_some() {
        return Ok(None);
    }
    let landing = LandingGuard::new(to, get.bytes());
    let request = ChunkRequest::Get(get);
    let answer = peer.call_in_place(forebay_wire::encode(&request), &landing, deadline).await?;
    match decode::<ChunkReply>(peer, answer)?.0 {
        ChunkReply::Got { crcs } if landing.is_filled() => Ok(Some(crcs)),
        _ => Ok(None),
    }
}

fn refusal(reply: &ChunkReply) -> Option<&ChunkError> {
    match reply {
        ChunkReply::Error(error) => Some(error),
        ChunkReply::PutBatch(results) => results.iter().find_map(|result| result.as_ref().err()),
        _ => None,
    }
}

/// Calls the cluster service at `peer`, waiting at most `deadline`.
pub async fn call_cluster(peer: &Peer, request: &ClusterRequest, deadline: Duration) -> Result<ClusterReply, NetError> {
    Ok(call(peer, Service::Cluster, request, deadline).await?.0)
}

/// Calls the movers at `peer`, waiting at most `deadline`.
pub async fn call_tier(peer: &Peer, request: &TierRequest, deadline: Duration) -> Result<TierReply, NetError> {
    Ok(call::<_, TierReply>(peer, Service::Tier, request, deadline).await?.0.upgraded())
}

/// Calls the Raft replicas at `peer`, waiting at most `deadline`.
pub async fn call_raft(peer: &Peer, request: &RaftRequest, deadline: Duration) -> Result<RaftReply, NetError> {
    Ok(call(peer, Service::Raft, request, deadline).await?.0)
}

/// Sends a one-way message to the Raft replicas at `peer`. Returns false if it cannot be queued now. It may be lost.
#[must_use]
pub fn send_raft(peer: &Peer, request: &RaftRequest) -> bool {
    peer.tell(Service::Raft, forebay_wire::encode(request))
}

/// Sends a lease request to the shard leaders at `peer`, waiting at most `deadline`.
pub async fn call_lease(peer: &Peer, request: &LeaseRequest, deadline: Duration) -> Result<LeaseReply, NetError> {
    Ok(call(peer, Service::Lease, request, deadline).await?.0)
}

/// Sends a lock request to a shard leader at `peer`, waiting at most `deadline`.
pub async fn call_lock(peer: &Peer, request: &LockRequest, deadline: Duration) -> Result<LockReply, NetError> {
    Ok(call(peer, Service::Lock, request, deadline).await?.0)
}

async fn call<Q: Request, R: DeserializeOwned>(
    peer: &Peer,
    service: Service,
    request: &Q,
    deadline: Duration,
) -> Result<(R, Bytes), NetError> {
    let body = forebay_wire::encode(request);
    decode(peer, peer.call_since(request.min_version(), service, body, Bytes::new().into(), deadline).await?)
}

fn decode<R: DeserializeOwned>(peer: &Peer, answer: Answer) -> Result<(R, Bytes), NetError> {
    // The peer replied, but if the reply cannot be decoded the outcome is unknown.
    let unknown = |e: forebay_wire::DecodeError| NetError::Unknown {
        peer: peer.address().to_owned(),
        reason: format!("{e}: do both sides run the same version?"),
    };
    Ok((forebay_wire::decode(&answer.body).map_err(unknown)?, answer.payload))
}
