//! Decodes incoming requests, has them authorized, and dispatches them to their services.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::Caller;
use forebay_drive::DriveSpec;
use forebay_drive::Superblock;
use forebay_net::{ClearChunks, Handler, PeerInfo, Rejection, Role};
use forebay_storage::drive;
use forebay_types::{Epoch, Errno, HostId, Uuid};
use forebay_wire::access::PublicKey;
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest, Identity};
use forebay_wire::compat;
use forebay_wire::frame::Service;
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::level::Level;
use forebay_wire::lock::{LockReply, LockRequest};
use forebay_wire::meta::{MetaAnswer, MetaError, MetaReply, MetaRequest};
use forebay_wire::raft::{RaftReply, RaftRequest};
use forebay_wire::stats::Operation;
use forebay_wire::tier::{TierError, TierReply, TierRequest};
use serde::de::DeserializeOwned;

use crate::access::{Refusal, Request};
use crate::host::identity::KnownDrive;
use crate::host::{Inner, Member, gate};

#[async_trait::async_trait]
impl Handler for Inner {
    async fn handle(
        &self,
        peer: &PeerInfo,
        service: Service,
        body: Bytes,
        payload: Bytes,
        deadline: Duration,
    ) -> (Vec<u8>, Bytes) {
        self.counters.asked(service, peer.role, body.len() + payload.len());
        // The rare services have large futures. Unboxed, they would be allocated and copied for every request.
        let (answer, payload) = match service {
            Service::Cluster => Box::pin(self.cluster(peer, &body, payload, deadline)).await,
            Service::Meta => (self.meta(peer, &body, deadline).await, Bytes::new()),
            Service::Chunk => self.chunk(peer, &body, payload).await,
            Service::Tier => (Box::pin(self.tier(peer, &body)).await, Bytes::new()),
            Service::Lease => (self.lease(peer, &body, deadline).await, Bytes::new()),
            Service::Lock => (self.lock(peer, &body, deadline).await, Bytes::new()),
            Service::Raft => (self.raft(peer, &body).await, Bytes::new()),
        };
        self.counters.answered(answer.len() + payload.len());
        (answer, payload)
    }

    async fn find_credential(&self, key: PublicKey) -> Result<u32, Rejection> {
        self.member().ok_or(Rejection::NotReady)?.find_credential(key).await
    }

    fn clear_chunks(&self) -> tokio::sync::watch::Receiver<ClearChunks> {
        self.access.clear.subscribe()
    }

    async fn until_expelled(&self, peer: &PeerInfo) -> &'static str {
        self.access.until_expelled(peer).await
    }
}

impl From<Refusal> for MetaError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            // The client acts on these two.
            Refusal::Denied(denial) if matches!(denial.errno, Errno::CrossDevice | Errno::Stale) => denial.errno.into(),
            Refusal::Denied(denial) => Self::Denied(denial),
            Refusal::Unsure => Self::Busy,
        }
    }
}

impl Inner {
    /// Decodes a request and checks it against the cluster's level. A refusal leaves the connection open.
    async fn accept<R: compat::Request + DeserializeOwned>(&self, body: &[u8]) -> Result<R, String> {
        let request: R = forebay_wire::decode(body).map_err(|error| {
            format!("this request is unsupported by host {} ({error}): upgrade that host", self.config.name)
        })?;
        if let Some(client) = self.client() {
            gate::check(client, request.level()).await.map_err(|refusal| refusal.to_string())?;
        }
        Ok(request)
    }

    async fn cluster(&self, peer: &PeerInfo, body: &[u8], payload: Bytes, deadline: Duration) -> (Vec<u8>, Bytes) {
        let reply = match self.accept::<ClusterRequest>(body).await {
            Ok(ClusterRequest::Relay { to, request }) => {
                return self.relay(peer, (&to, request), payload, deadline).await;
            }
            Ok(ClusterRequest::Relayed { origin, request }) if caller(peer) == Caller::Host => {
                return self.serve_relayed(peer, (origin, request), payload, deadline).await;
            }
            Ok(request) if peer.credential.is_some() => {
                self.answer_credential(peer, request).await.unwrap_or_else(ClusterReply::Error)
            }
            Ok(request) => self.answer_cluster(peer, request).await,
            Err(reason) => ClusterReply::Error(ClusterError::Invalid { reason }),
        };
        (forebay_wire::encode(&reply), Bytes::new())
    }

    async fn answer_credential(&self, peer: &PeerInfo, request: ClusterRequest) -> Result<ClusterReply, ClusterError> {
        let member = self.member().ok_or_else(|| ClusterError::NotFormed { name: self.config.name.clone() })?;
        member.authorize(peer, Request::Cluster(&request)).await?;
        member.visible(peer, self.answer_cluster(peer, request).await).await
    }

    async fn answer_cluster(&self, peer: &PeerInfo, request: ClusterRequest) -> ClusterReply {
        if let (ClusterRequest::ReportActivity(_) | ClusterRequest::Activity(_), Some(member)) =
            (&request, self.member())
        {
            self.activity.follow(&member.map.get().filesystems);
        }
        match request {
            ClusterRequest::Identify => ClusterReply::Identity(self.identity()),
            ClusterRequest::HostStats => ClusterReply::HostStats(self.stats().await),
            ClusterRequest::KeyStatus => {
                let mut status = self.config.key.status();
                if let Some(member) = self.member() {
                    member.group.add_absent_mounts(&mut status).await;
                }
                ClusterReply::KeyStatus(status)
            }
            ClusterRequest::PrepareDrive { host, path, size_bytes } => {
                match self.prepare_drive(host, DriveSpec { path: path.into(), size_bytes }).await {
                    Ok(drive) => ClusterReply::Drive { uuid: drive.uuid, size_bytes: drive.size_bytes },
                    Err(error) => ClusterReply::Error(error),
                }
            }
            ClusterRequest::ReportActivity(rows) => {
                self.activity.record(self.clock.millis(), rows);
                ClusterReply::Done { epoch: self.member().map_or(Epoch::default(), |member| member.map.get().epoch) }
            }
            ClusterRequest::Activity(query) => ClusterReply::Activity(self.activity.select(self.clock.millis(), query)),
            ClusterRequest::ReportDeduplicated(saved) => {
                self.activity.record_deduplicated(&saved);
                ClusterReply::Done { epoch: self.member().map_or(Epoch::default(), |member| member.map.get().epoch) }
            }
            ClusterRequest::ReportWaits(waits) => {
                self.activity.record_waits(&waits);
                ClusterReply::Done { epoch: self.member().map_or(Epoch::default(), |member| member.map.get().epoch) }
            }
            ClusterRequest::Waits(ids) => ClusterReply::Waits(self.activity.waits(&ids)),
            ClusterRequest::Deduplicated(ids) => ClusterReply::Deduplicated(self.activity.deduplicated(&ids)),
            ClusterRequest::Join { map, you } => match self.join(*map, you, None).await {
                Ok(epoch) => ClusterReply::Done { epoch },
                Err(error) => ClusterReply::Error(error),
            },
            // The command of the previous release may be forming a cluster with hosts of that release.
            ClusterRequest::Form { map, you } => {
                match self.join(*map, you, Some(Level::of_protocol(peer.version))).await {
                    Ok(epoch) => ClusterReply::Done { epoch },
                    Err(error) => ClusterReply::Error(error),
                }
            }
            ClusterRequest::HostReport => ClusterReply::HostReport(Box::new(self.report())),
            ClusterRequest::Recover(step) => {
                self.recover(step).await.map_or_else(ClusterReply::Error, ClusterReply::Replicas)
            }
            ClusterRequest::HostLevel => self.host_level().map_or_else(ClusterReply::Error, ClusterReply::HostLevel),
            ClusterRequest::PrepareLevel(level) => {
                self.prepare_level(peer, level).await.map_or_else(ClusterReply::Error, ClusterReply::HostLevel)
            }
            ClusterRequest::Scrub { begin } => match self.member() {
                None => ClusterReply::Error(ClusterError::NotFormed { name: self.config.name.clone() }),
                Some(member) => ClusterReply::Scrub(Box::new(member.scrubs.ask(begin))),
            },
            request => match self.member() {
                None => match request {
                    ClusterRequest::GetMap { .. } => ClusterReply::Map(None),
                    _ => ClusterReply::Error(ClusterError::NotFormed { name: self.config.name.clone() }),
                },
                Some(member) => member.answer_cluster(peer, request).await,
            },
        }
    }

    fn identity(&self) -> Identity {
        let member = self.member();
        Identity {
            name: self.config.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: member.as_ref().map_or(Uuid::NIL, |member| member.map.get().cluster),
            host: member.as_ref().map_or(HostId(0), |member| member.id),
            drives: self.offered_drives(member.as_deref()),
        }
    }

    /// Returns the host's drives that belong to this cluster or to none.
    fn offered_drives(&self, member: Option<&Member>) -> Vec<(Uuid, u64)> {
        let map = member.map(|member| member.map.get());
        let is_offered = |drive: &&KnownDrive| {
            let of_cluster = map.as_ref().is_none_or(|map| map.drives.iter().any(|entry| entry.uuid == drive.uuid));
            let is_free = |found: Superblock| found.drive == drive.uuid && found.cluster == Uuid::NIL;
            of_cluster || drive::inspect(&drive.path).is_ok_and(is_free)
        };
        let known = self.known_drives.borrow().clone();
        known.iter().filter(is_offered).map(|drive| (drive.uuid, drive.size_bytes)).collect()
    }

    async fn meta(&self, peer: &PeerInfo, body: &[u8], deadline: Duration) -> Vec<u8> {
        let answer: MetaAnswer = match (self.accept::<MetaRequest>(body).await, self.member()) {
            (Ok(request), Some(member)) => {
                let started = Instant::now();
                let answer = match member.authorize(peer, Request::Meta(&request)).await {
                    Ok(()) => member.metadata.handle(request, deadline).await,
                    Err(refusal) => MetaReply::Error(refusal.into()).into(),
                };
                self.counters.served(Operation::Metadata, 0, started.elapsed());
                answer
            }
            (Ok(request), None) => {
                let shard = request.shard;
                MetaReply::Error(MetaError::NotServed { shard, epoch: Epoch::default(), leader: None }).into()
            }
            (Err(reason), _) => MetaReply::Error(MetaError::Storage { reason }).into(),
        };
        forebay_wire::encode(&answer)
    }

    async fn lease(&self, peer: &PeerInfo, body: &[u8], deadline: Duration) -> Vec<u8> {
        let refused = |reason: String| LeaseReply::Refused { reason };
        let reply = match (self.accept::<LeaseRequest>(body).await, self.member()) {
            (Ok(request), Some(member)) => match member.authorize(peer, Request::Lease(&request)).await {
                Ok(()) => member.metadata.lease(request, deadline).await,
                Err(refusal) => refused(refusal.to_string()),
            },
            (Ok(_), None) => refused(format!("host {} is in no cluster yet", self.config.name)),
            (Err(reason), _) => refused(reason),
        };
        forebay_wire::encode(&reply)
    }

    async fn lock(&self, peer: &PeerInfo, body: &[u8], deadline: Duration) -> Vec<u8> {
        let reply = match (self.accept::<LockRequest>(body).await, self.member()) {
            (Ok(request), Some(member)) => match member.authorize(peer, Request::Lock(&request)).await {
                Ok(()) => member.metadata.lock(request, deadline).await,
                Err(refusal) => LockReply::Error(refusal.into()),
            },
            (Ok(request), None) => {
                let shard = request.shard;
                LockReply::Error(MetaError::NotServed { shard, epoch: Epoch::default(), leader: None })
            }
            (Err(reason), _) => LockReply::Error(MetaError::Storage { reason }),
        };
        forebay_wire::encode(&reply)
    }

    async fn raft(&self, peer: &PeerInfo, body: &[u8]) -> Vec<u8> {
        let refused = |reason: String| RaftReply::Refused { reason };
        let reply = match (self.accept::<RaftRequest>(body).await, self.member()) {
            (Ok(_), _) if caller(peer) != Caller::Host => refused("only storage hosts may send this request".into()),
            (Ok(request), Some(member)) => match member.check_peer(peer) {
                Ok(()) => member.metadata.raft(&peer.name, request).await,
                Err(reason) => refused(reason),
            },
            (Ok(_), None) => refused(format!("host {} is in no cluster yet", self.config.name)),
            (Err(reason), _) => refused(reason),
        };
        forebay_wire::encode(&reply)
    }

    async fn chunk(&self, peer: &PeerInfo, body: &[u8], payload: Bytes) -> (Vec<u8>, Bytes) {
        let invalid = |reason: String| (ChunkReply::Error(ChunkError::Invalid { reason }), Bytes::new());
        let (reply, payload) = match (self.accept::<ChunkRequest>(body).await, self.member()) {
            (Ok(_), Some(member)) if member.is_lost(peer) => invalid(Member::lost_refusal(peer)),
            (Ok(request), Some(member)) => {
                let (started, received) = (Instant::now(), payload.len());
                // Each range of a batch is a read, in the statistics and in the load.
                let operations = request.gets().len().max(1);
                let load = (peer.role == Role::Client).then(|| member.load_of(&request));
                let (reply, payload) = match member.authorize(peer, Request::Chunk(&request)).await {
                    Ok(()) => member.drives.handle(request, payload, peer).await,
                    Err(refusal) => invalid(refusal.to_string()),
                };
                let served = |operation, bytes| {
                    let latency = started.elapsed();
                    self.counters.served(operation, bytes, latency);
                    (1..operations).for_each(|_| self.counters.served(operation, 0, latency));
                    if let Some(load) = load {
                        load.add(latency * operations as u32);
                    }
                };
                match &reply {
                    ChunkReply::Got { .. } | ChunkReply::GotBatch(_) => served(Operation::Read, payload.len()),
                    ChunkReply::Put(_) => served(Operation::Write, received),
                    ChunkReply::PutBatch(results) => {
                        let stored = results.iter().flatten().map(|receipt| receipt.chunk_bytes as usize);
                        served(Operation::Write, stored.sum());
                    }
                    _ => {}
                }
                (reply, payload)
            }
            (Ok(_), None) => invalid(format!("host {} is in no cluster yet", self.config.name)),
            (Err(reason), _) => invalid(reason),
        };
        (forebay_wire::encode(&reply), payload)
    }

    async fn tier(&self, peer: &PeerInfo, body: &[u8]) -> Vec<u8> {
        let invalid = |reason: String| TierReply::Error(TierError::Invalid { reason });
        let reply = match (self.accept::<TierRequest>(body).await, self.member()) {
            (Ok(TierRequest::MoveData(request)), Some(member)) if caller(peer) == Caller::Host => {
                let rewriter = crate::rewrite::Rewriter::new(member, self.counters.clone(), &self.config.name);
                Box::pin(rewriter.move_data(*request)).await.map_or_else(TierReply::Error, TierReply::DataMoved)
            }
            (Ok(request), Some(member)) => member.answer_tier(peer, request).await.unwrap_or_else(TierReply::Error),
            (Ok(_), None) => invalid(format!("host {} is in no cluster yet", self.config.name)),
            (Err(reason), _) => invalid(reason),
        };
        forebay_wire::encode(&if peer.version < forebay_wire::VERSION { reply.downgraded() } else { reply })
    }
}

fn caller(peer: &PeerInfo) -> Caller {
    match (peer.credential, peer.role) {
        (Some(id), _) => Caller::Credential(id),
        (None, Role::Host) => Caller::Host,
        (None, _) => Caller::KeyHolder,
    }
}

impl Member {
    async fn answer_cluster(self: &Arc<Self>, peer: &PeerInfo, request: ClusterRequest) -> ClusterReply {
        let map = self.map.get();
        if let ClusterRequest::Redirect { cluster, hosts } = &request {
            if *cluster != map.cluster {
                let name = map.host(self.id).map_or_else(String::new, |host| host.name.clone());
                return ClusterReply::Error(ClusterError::OtherCluster { name, cluster: map.cluster });
            }
            self.client.redirect(&map, hosts);
            return ClusterReply::Done { epoch: map.epoch };
        }
        if let ClusterRequest::MountRule { fs } = &request {
            return self.mount_rule(peer, fs).await.unwrap_or_else(ClusterReply::Error);
        }
        if let ClusterRequest::ApplyAccess(epoch) = request {
            return self.access_at(epoch).await.map_or_else(ClusterReply::Error, |_| ClusterReply::Done { epoch });
        }
        if let ClusterRequest::DataKeys { fs, epoch } = request {
            return self.data_keys(peer, fs, epoch).await.unwrap_or_else(ClusterReply::Error);
        }
        if let ClusterRequest::TryKey(key) = &request {
            let failed = |error| ClusterReply::Error(self.locked(&error));
            return self.keyring.try_new(key).await.map_or_else(failed, |()| ClusterReply::Done { epoch: map.epoch });
        }
        if request == ClusterRequest::FullScrub {
            return ClusterReply::Scrub(Box::new(self.scrubs.ask_full()));
        }
        if let ClusterRequest::GetMap { newer_than } = request {
            return ClusterReply::Map((map.epoch > newer_than).then(|| Box::new((*map).clone())));
        }
        let mut request = match request {
            ClusterRequest::Admin { id, request } => ClusterRequest::AdminAs { id, actor: peer.name.clone(), request },
            request => request,
        };
        if let Err(reason) = self.check_peer(peer) {
            return ClusterReply::Error(ClusterError::Invalid { reason });
        }
        if let Err(error) = self.prepare_request(&request).await {
            return ClusterReply::Error(error);
        }
        if let ClusterRequest::AdminAs { request, .. } = &mut request
            && let Err(error) = self.add_keys(request).await
        {
            return ClusterReply::Error(error);
        }
        let reply = self.group.handle(request, caller(peer)).await;
        if let ClusterReply::Error(ClusterError::Denied(denial)) = &reply {
            self.audit(peer, None, format!("was refused: {denial}"));
        }
        self.note_reply(peer, &reply).await;
        if let ClusterReply::Filesystem { fs, .. } = reply {
            // The root must exist before a client mounts. In case this host crashes here, every new leader also creates
            // missing roots.
            if let Err(error) = self.metadata.make_root(fs).await {
                return ClusterReply::Error(ClusterError::Storage { reason: error.to_string() });
            }
        }
        reply
    }
}
