//! Tests of stripe I/O against drives that lose, corrupt and truncate chunks.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use forebay_net::{ClearChunks, ClusterKey, Handler, PeerInfo, Role, Server};
use forebay_types::{Geometry, LifetimeClass, ShardId, Uuid};
use forebay_wire::chunk::{PutChunk, Receipt};
use forebay_wire::cluster::{ClusterReply, Formation, FormingHost};
use forebay_wire::frame::Service;
use forebay_wire::map::{HostState, SlotMove};

use super::*;
use crate::ClientOptions;

pub(crate) const GEOMETRY: Geometry = Geometry { data: 4, parity: 2 };
const HOSTS: u8 = 8;
const BLOCK: usize = forebay_types::limits::BLOCK_BYTES;
/// Three blocks per chunk, with the last data block only partly filled.
const DATA_BYTES: usize = 12 * BLOCK - 100;

/// What is wrong with a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// Every read fails.
    Broken,
    /// It reports every chunk as missing.
    Empty,
    /// One bit of every reply is wrong, and a checked read does not detect it.
    Flips,
    /// One bit of every chunk is wrong, and a checked read detects it.
    Rots,
    /// The data is correct, but the checksums are not.
    WrongSums,
    /// It sends one block and one checksum too few.
    Short,
    /// It does not reply.
    Stalls,
    /// It accepts no more chunks.
    Full,
    /// It has space only for chunks of one block.
    FullForLarge,
}

pub(crate) const FAULTS: [Fault; 6] =
    [Fault::Broken, Fault::Empty, Fault::Flips, Fault::Rots, Fault::WrongSums, Fault::Short];

pub(crate) type Chunks = HashMap<(DriveId, StripeId, u8), Bytes>;

#[derive(Default)]
pub(crate) struct Drives {
    pub chunks: Mutex<Chunks>,
    pub faults: Mutex<HashMap<DriveId, Fault>>,
    /// Reads that were not answered.
    stalled: AtomicU32,
    /// Number of `GetChecked` requests.
    pub checked: AtomicU32,
    /// Number of requests that read. A batch is one.
    pub reads: AtomicU32,
}

impl Drives {
    async fn put(&self, put: PutChunk, payload: Bytes) -> Result<Receipt, ChunkError> {
        let PutChunk { drive, stripe, index, .. } = put;
        let fault = self.faults.lock().unwrap().get(&drive).copied();
        match fault {
            Some(Fault::Full) => return Err(ChunkError::NoSpace { drive }),
            Some(Fault::FullForLarge) if payload.len() > BLOCK => return Err(ChunkError::NoSpace { drive }),
            Some(Fault::Stalls) => return std::future::pending().await,
            _ => {}
        }
        crc::verify(&payload, &put.crcs).map_err(|error| ChunkError::Invalid { reason: error.to_string() })?;
        let chunk_bytes = payload.len() as u32;
        self.chunks.lock().unwrap().insert((drive, stripe, index), payload);
        Ok(Receipt { drive, stripe, index, chunk_bytes, seal: [0; 16] })
    }

    async fn answer(&self, get: &GetChunk, checked: bool) -> (ChunkReply, Bytes) {
        if self.faults.lock().unwrap().get(&get.drive) == Some(&Fault::Stalls) {
            self.stalled.fetch_add(1, Ordering::Relaxed);
            return std::future::pending().await;
        }
        self.get(get, checked)
    }

    fn get(&self, get: &GetChunk, checked: bool) -> (ChunkReply, Bytes) {
        let GetChunk { drive, stripe, index, first_block, blocks } = *get;
        let fault = self.faults.lock().unwrap().get(&drive).copied();
        let whole = self.chunks.lock().unwrap().get(&(drive, stripe, index)).cloned();
        let missing = || (ChunkReply::Error(ChunkError::NotFound { drive, stripe, index }), Bytes::new());
        let Some(whole) = whole else { return missing() };
        let mut payload = whole.slice(first_block as usize * BLOCK..(first_block + blocks) as usize * BLOCK).to_vec();
        let mut crcs = crc::block_crcs(&payload);
        match fault {
            Some(Fault::Broken) => {
                let reason = "it is broken".into();
                return (ChunkReply::Error(ChunkError::Failed { drive, reason }), Bytes::new());
            }
            Some(Fault::Empty) => return missing(),
            Some(Fault::Rots) if checked => {
                return (
                    ChunkReply::Error(ChunkError::Corrupt { drive, stripe, index, block: first_block }),
                    Bytes::new(),
                );
            }
            Some(Fault::Flips | Fault::Rots) => payload[BLOCK / 3] ^= 4,
            Some(Fault::WrongSums) => crcs[0] ^= 1,
            Some(Fault::Short) => {
                payload.truncate(payload.len() - BLOCK);
                crcs.pop();
            }
            Some(Fault::Stalls | Fault::Full | Fault::FullForLarge) | None => {}
        }
        (ChunkReply::Got { crcs }, payload.into())
    }
}

#[async_trait::async_trait]
impl Handler for Drives {
    /// Only clear chunks are received in place.
    fn clear_chunks(&self) -> tokio::sync::watch::Receiver<ClearChunks> {
        tokio::sync::watch::channel(ClearChunks { over_tcp: true, over_rdma: false }).1
    }

    async fn handle(&self, _: &PeerInfo, to: Service, body: Bytes, payload: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        if to == Service::Cluster {
            // There is never a newer map.
            return (forebay_wire::encode(&ClusterReply::Map(None)), Bytes::new());
        }
        let request = forebay_wire::decode::<ChunkRequest>(&body);
        self.reads.fetch_add(request.as_ref().is_ok_and(|it| !it.gets().is_empty()).into(), Ordering::Relaxed);
        let (reply, bytes) = match request {
            Ok(ChunkRequest::Put(put)) => {
                (self.put(put, payload).await.map_or_else(ChunkReply::Error, ChunkReply::Put), Bytes::new())
            }
            Ok(ChunkRequest::PutBatch { chunks, .. }) => {
                let (mut rest, mut results) = (payload, Vec::new());
                for put in chunks {
                    let chunk = rest.split_to(put.crcs.len() * BLOCK);
                    results.push(self.put(put, chunk).await);
                }
                (ChunkReply::PutBatch(results), Bytes::new())
            }
            Ok(ChunkRequest::Get(get)) => self.answer(&get, false).await,
            Ok(ChunkRequest::GetBatch(gets)) => {
                let (mut results, mut payload) = (Vec::new(), Vec::new());
                for get in gets {
                    let (reply, blocks) = self.answer(&get, false).await;
                    payload.extend_from_slice(&blocks);
                    results.push(match reply {
                        ChunkReply::Got { crcs } => Ok(crcs),
                        ChunkReply::Error(error) => Err(error),
                        other => unreachable!("{other:?}"),
                    });
                }
                (ChunkReply::GotBatch(results), payload.into())
            }
            Ok(ChunkRequest::GetChecked(get)) => {
                self.checked.fetch_add(1, Ordering::Relaxed);
                self.answer(&get, true).await
            }
            _ => (ChunkReply::Error(ChunkError::Invalid { reason: "not asked here".into() }), Bytes::new()),
        };
        (forebay_wire::encode(&reply), bytes)
    }
}

/// A stripe on six drives of eight.
pub(crate) struct Bench {
    pub drives: Arc<Drives>,
    pub stripes: Stripes,
    /// The drives, by chunk index.
    pub group: Vec<DriveId>,
    pub at: StripeRef,
    pub data: Bytes,
    _server: Server,
}

impl Bench {
    pub async fn new() -> Self {
        Self::with_timeout(Duration::from_secs(20)).await
    }

    pub async fn with_timeout(timeout: Duration) -> Self {
        let (key, drives) = (ClusterKey::from_bytes([1; 32]), Arc::new(Drives::default()));
        let server = Server::bind("127.0.0.1:0".parse().unwrap(), key.clone(), "all", drives.clone()).await.unwrap();
        let host = |n: u8| FormingHost {
            name: format!("h{n}"),
            address: format!("10.0.0.{n}:7440"),
            drives: vec![(Uuid([n; 16]), 1 << 30)],
        };
        let hosts = (0..HOSTS).map(host).collect();
        let (name, cluster) = ("t".into(), Uuid([7; 16]));
        let mut map =
            forebay_cluster::form(&Formation { name, cluster, geometry: GEOMETRY, shards: 1, hosts }).unwrap();
        // One host serves the drives of all.
        map.hosts.iter_mut().for_each(|host| host.address = server.local_addr().to_string());
        let group = map.groups[0].drives.clone();
        let stripe = StripeId::new(map.groups[0].id, ShardId(0), LifetimeClass::Job, 1);
        let options = ClientOptions { timeout, ..ClientOptions::default() };
        let cluster = Cluster::new(Vec::new(), key, Role::Client, "reader", options);
        cluster.learn(map);
        let stripes = Stripes::new(cluster);
        let data: Vec<u8> = (0..DATA_BYTES as u32).map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect();
        let layout = StripeLayout::for_data(GEOMETRY, data.len()).unwrap();
        let mut padded = data.clone();
        padded.resize(layout.data_bytes() as usize, 0);
        assert_eq!(stripes.write(stripe, layout, padded.into()).await.unwrap().len(), GEOMETRY.width());
        let at = StripeRef { stripe, geometry: GEOMETRY, chunk_bytes: layout.chunk_bytes, offset: 0 };
        Self { drives, stripes, group, at, data: data.into(), _server: server }
    }

    /// Makes the drives of these chunks faulty, and no others.
    pub fn break_drives(&self, faults: &[(usize, Fault)]) {
        let faulty = faults.iter().map(|&(index, fault)| (self.group[index], fault));
        *self.drives.faults.lock().unwrap() = faulty.collect();
    }

    /// Moves slots to drives outside the group, in order, and returns those drives.
    pub fn give(&self, slots: &[usize]) -> Vec<DriveId> {
        let mut map = (*self.stripes.cluster.known_map().unwrap()).clone();
        map.epoch = map.epoch.next();
        let free: Vec<DriveId> = map.drives.iter().map(|d| d.id).filter(|id| !map.groups[0].is_held_by(*id)).collect();
        let group = &mut map.groups[0];
        for (&index, &drive) in slots.iter().zip(&free) {
            let from = vec![std::mem::replace(&mut group.drives[index], drive)];
            group.moves.push(SlotMove { index: index as u8, since: map.epoch, from });
        }
        self.stripes.cluster.learn(map);
        free[..slots.len()].to_vec()
    }

    /// Marks the hosts of these drives as down in the map, and all others as up.
    pub fn down(&self, drives: &[DriveId]) {
        let mut map = (*self.stripes.cluster.known_map().unwrap()).clone();
        map.epoch = map.epoch.next();
        for host in &mut map.hosts {
            let dead = map.drives.iter().any(|drive| drive.host == host.id && drives.contains(&drive.id));
            host.state = if dead { HostState::Down } else { HostState::Up };
        }
        self.stripes.cluster.learn(map);
    }

    pub async fn read(&self, from: usize, to: usize) -> Result<Bytes, ReadError> {
        let at = StripeRef { offset: from as u32, ..self.at };
        // No fault of these drives passes, so a second attempt would fail too.
        let mut attempts = RetryBudget::once(self.stripes.cluster.options().timeout);
        Ok(self.stripes.read(at, (to - from) as u32, &mut attempts).await?.concat().into())
    }
}

/// All sets of `count` chunks.
fn sets(count: u32) -> Vec<Vec<usize>> {
    let all = 0..1_u32 << GEOMETRY.width();
    let chosen = all.filter(|set| set.count_ones() == count);
    chosen.map(|set| (0..GEOMETRY.width()).filter(|n| set & (1 << n) != 0).collect()).collect()
}

#[tokio::test]
async fn reads_survive_as_many_faulty_drives_as_parity_chunks() {
    let bench = Bench::new().await;
    let ranges = [(0, DATA_BYTES), (5, 6), (BLOCK - 1, 4 * BLOCK + 1), (9 * BLOCK, DATA_BYTES)];
    for set in (0..=u32::from(GEOMETRY.parity)).flat_map(sets) {
        for turn in 0..FAULTS.len() {
            // First a different fault on each drive, then the same fault on all.
            for step in [1, 0] {
                let fault = |(n, &index): (usize, &usize)| (index, FAULTS[(turn + n * step) % FAULTS.len()]);
                let faults: Vec<_> = set.iter().enumerate().map(fault).collect();
                bench.break_drives(&faults);
                for (from, to) in ranges {
                    match bench.read(from, to).await {
                        Ok(read) => assert!(read == bench.data[from..to], "wrong bytes with {faults:?}"),
                        Err(_) => panic!("{from}..{to} cannot be read with {faults:?}"),
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn checked_read_follows_only_a_checksum_mismatch() {
    let bench = Bench::new().await;
    for (faults, looks) in [(&[][..], 0), (&[(0, Fault::Rots)], 1), (&[(0, Fault::WrongSums)], 2)] {
        bench.break_drives(faults);
        let Ok(read) = bench.read(0, BLOCK).await else { panic!("not read with {faults:?}") };
        assert!(read == bench.data[..BLOCK]);
        assert_eq!(bench.drives.checked.load(Ordering::Relaxed), looks);
    }
}

#[tokio::test]
async fn too_many_faults_give_an_error_not_wrong_data() {
    let bench = Bench::new().await;
    for set in sets(u32::from(GEOMETRY.parity) + 1) {
        for fault in [Fault::Flips, Fault::WrongSums] {
            let faults: Vec<_> = set.iter().map(|&index| (index, fault)).collect();
            bench.break_drives(&faults);
            // Intact chunks are still readable, so read a corrupt one.
            let data = set.iter().find(|index| **index < usize::from(GEOMETRY.data));
            let first = *data.expect("there are two parity chunks") * 3 * BLOCK;
            match bench.read(first, first + BLOCK).await {
                Err(ReadError::Failed(ClientError::TooFewChunks { have: 3, need: 4, .. })) => {}
                Err(ReadError::Failed(error)) => panic!("{error} with {faults:?}"),
                Err(ReadError::Gone) => panic!("corrupt chunks were reported as missing: {faults:?}"),
                Ok(_) => panic!("bytes were made of damaged chunks: {faults:?}"),
            }
        }
    }
}

#[tokio::test]
async fn stripe_missing_from_its_drives_is_gone() {
    let bench = Bench::new().await;
    bench.break_drives(&[(0, Fault::Empty), (1, Fault::Empty), (4, Fault::Empty)]);
    assert!(matches!(bench.read(0, 1).await, Err(ReadError::Gone)));
}

#[tokio::test]
async fn failed_stripe_is_settled_unless_a_chunk_is_in_flight() {
    let bench = Bench::new().await;
    let layout = StripeLayout::for_data(GEOMETRY, DATA_BYTES).unwrap();
    for (other, settled) in [(Fault::Full, true), (Fault::Stalls, false)] {
        bench.break_drives(&[(0, Fault::Full), (5, other)]);
        let data = vec![7; layout.data_bytes() as usize].into();
        let failure =
            bench.stripes.write(bench.at.stripe, layout, data).await.expect_err("too few drives have free space");
        assert!(matches!(failure.error, ClientError::Posix(forebay_types::Errno::NoSpace)), "{failure:?}");
        assert_eq!(failure.settled, settled, "{other:?}");
    }
}

/// Otherwise every stripe, and so the writer, would wait for the RPC timeout.
#[tokio::test]
async fn stalled_drive_does_not_block_a_stripe_with_quorum() {
    let bench = Bench::with_timeout(Duration::from_secs(3600)).await;
    let layout = StripeLayout::for_data(GEOMETRY, DATA_BYTES).unwrap();
    let write = async || {
        let data = vec![7; layout.data_bytes() as usize].into();
        bench.stripes.write(bench.at.stripe, layout, data).await.map(|receipts| receipts.len())
    };
    bench.break_drives(&[(2, Fault::Stalls)]);
    let writes = async {
        for _ in 0..4 {
            assert_eq!(write().await.expect("the others are enough"), GEOMETRY.width() - 1);
        }
    };
    tokio::time::timeout(Duration::from_secs(100), writes).await.expect("the drive is not waited for");
    bench.break_drives(&[]);
    assert_eq!(write().await.expect("all answer"), GEOMETRY.width());
}

#[tokio::test]
async fn slow_drive_is_hedged_and_then_avoided() {
    let bench = Bench::with_timeout(Duration::from_secs(3600)).await;
    let reads = async |times: u32| {
        for _ in 0..times {
            match bench.read(0, DATA_BYTES).await {
                Ok(read) => assert!(read == bench.data, "wrong bytes"),
                Err(_) => panic!("not read"),
            }
        }
    };
    let all = async {
        reads(50).await;
        bench.break_drives(&[(0, Fault::Stalls)]);
        reads(64).await;
    };
    tokio::time::timeout(Duration::from_secs(100), all).await.expect("the drive that stalls is not waited for");
    let asked = bench.drives.stalled.load(Ordering::Relaxed);
    assert!((1..32).contains(&asked), "{asked} of 64 reads asked it all the same");
}

/// The chunks of slots that moved to other drives are still on the previous drives, or nowhere.
#[tokio::test]
async fn moving_slots_are_read_from_old_drives_or_rebuilt() {
    for set in (1..=u32::from(GEOMETRY.parity)).flat_map(sets) {
        let bench = Bench::new().await;
        let before: Vec<DriveId> = set.iter().map(|index| bench.group[*index]).collect();
        bench.give(&set);
        let whole = bench.read(0, DATA_BYTES).await;
        assert!(whole.is_ok_and(|bytes| bytes == bench.data), "{set:?} are where they were");
        // While the previous drives have their chunks, another drive may fail.
        let other = (0..GEOMETRY.width()).find(|index| !set.contains(index)).unwrap();
        bench.break_drives(&[(other, Fault::Flips)]);
        assert!(bench.read(0, DATA_BYTES).await.is_ok_and(|bytes| bytes == bench.data));
        bench.break_drives(&[]);
        // A chunk missing from both drives does not mean that the stripe is gone.
        let nowhere: Vec<(usize, Fault)> = set.iter().map(|index| (*index, Fault::Empty)).collect();
        bench.break_drives(&nowhere);
        assert!(bench.read(0, DATA_BYTES).await.is_ok_and(|bytes| bytes == bench.data));
        bench.down(&before);
        assert!(bench.read(0, DATA_BYTES).await.is_ok_and(|bytes| bytes == bench.data));
        let lost: Vec<(usize, Fault)> =
            (0..GEOMETRY.width()).filter(|n| !set.contains(n)).take(3).map(|n| (n, Fault::Broken)).collect();
        bench.break_drives(&lost);
        let first = lost[0].0 * 3 * BLOCK;
        assert!(matches!(bench.read(first, first + 1).await, Err(ReadError::Failed(_))), "{lost:?} of {set:?}");
    }
}

#[tokio::test]
async fn deleted_stripe_is_gone_even_while_slots_move() {
    let bench = Bench::new().await;
    bench.give(&[0, 5]);
    bench.drives.chunks.lock().unwrap().clear();
    assert!(matches!(bench.read(0, 1).await, Err(ReadError::Gone)));
}
