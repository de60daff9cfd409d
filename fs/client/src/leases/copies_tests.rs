use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::LeaseCache;
use forebay_net::{ClusterKey, Handler, PeerInfo, Role};
use forebay_types::{ByteRange, Extent, Geometry, LeaseMode, LifetimeClass, Location, StripeId, StripeRef};
use forebay_wire::frame::Service;
use forebay_wire::meta::{Grant, MetaAnswer, MetaCall, MetaReply, MetaRequest, ReadOp};
use futures::FutureExt;

use super::*;
use crate::read::ahead::Source;
use crate::read::extent_cache::tests::attr;
use crate::shard::tests::{cluster_answer, cluster_of};
use crate::{ClientOptions, Cluster, Filesystem};

/// A file of shard 0.
const FILE: InodeId = InodeId(7 << forebay_types::limits::SHARD_BITS);
/// The file has three extents: one inline, one in the read-around cache, and one that has been read ahead.
const CONTENT: &[u8] = b"leased";
const AROUND: StripeId = StripeId(1);
const AHEAD: StripeId = StripeId(2);
const WHOLE: ByteRange = ByteRange { offset: 0, len: CONTENT.len() as u64 };

fn grant(version: u64, mode: LeaseMode) -> Grant {
    Grant { attr: Attr { ino: FILE, ..attr(version, WHOLE.len) }, mode, for_us: None, after: 0 }
}

fn accept(core: &mut LeaseCache, grant: &Grant) {
    let ticket = core.begin(FILE.shard(), 0);
    assert!(core.accept_grant(ticket, 1, grant));
    core.end(ticket);
}

/// An exclusive lease on version 1 of the file, and its copy.
fn leased(valid_until: u64) -> (Leases, LeaseCopy) {
    let (leases, mut copy) = (Leases::default(), LeaseCopy::default());
    leases.lock().registered(FILE.shard(), 1, &[], valid_until);
    accept(&mut leases.lock(), &grant(1, LeaseMode::Exclusive));
    assert_eq!(leases.attr_through(FILE, &mut copy).map(|attr| attr.version), Some(1));
    (leases, copy)
}

fn version_after<T>(change: impl FnOnce(&mut LeaseCache) -> T) -> Option<u64> {
    let (leases, mut copy) = leased(u64::MAX);
    change(&mut leases.lock());
    leases.attr_through(FILE, &mut copy).map(|attr| attr.version)
}

#[test]
fn copy_follows_every_change_of_its_lease() {
    assert_eq!(version_after(|core| accept(core, &grant(2, LeaseMode::Shared))), Some(2));
    assert_eq!(version_after(|core| core.begin_write_back(FILE, None, false, 1)), None);
    assert_eq!(version_after(|core| core.release_lease(FILE, None)), None);
    assert_eq!(version_after(|core| core.invalidate(FILE)), None);
    assert_eq!(version_after(|core| core.begin_registration(FILE.shard())), None);
    assert_eq!(version_after(|core| core.registered(FILE.shard(), 2, &[FILE], u64::MAX)), None);
}

#[test]
fn copy_is_not_used_after_its_expiry_or_a_change_of_delegations() {
    let expiry = u64::MAX / 2;
    let (leases, copy) = leased(expiry);
    let copied = copy.0.unwrap();
    assert_eq!(copied.valid_until, expiry);
    // Only the copy has this version, which shows where an answer comes from.
    let marked = Copied { attr: Attr { version: 9, ..copied.attr }, ..copied };
    let version_with = |copied| leases.attr_through(FILE, &mut LeaseCopy(Some(copied))).map(|attr| attr.version);
    assert_eq!(version_with(marked), Some(9));
    assert_eq!(version_with(Copied { valid_until: leases.now(), ..marked }), Some(1));
    leases.delegations.forget_file(FILE);
    assert_eq!(version_with(marked), Some(1));
}

/// The shard of one small file, which it leases to every reader.
struct Host;

#[async_trait::async_trait]
impl Handler for Host {
    async fn handle(&self, _: &PeerInfo, to: Service, body: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        let answer = match to {
            Service::Cluster => cluster_answer(&body),
            Service::Meta => forebay_wire::encode(&match forebay_wire::decode::<MetaRequest>(&body).unwrap().call {
                MetaCall::Read { op: ReadOp::Extents { .. }, .. } => {
                    let (grant, class) = (grant(1, LeaseMode::Shared), LifetimeClass::Dataset);
                    let geometry = Geometry { data: 1, parity: 0 };
                    let stored =
                        |stripe| Location::Stripe(StripeRef { stripe, geometry, chunk_bytes: 4096, offset: 0 });
                    let extents = [(0, Location::Inline(CONTENT[..2].into())), (2, stored(AROUND)), (4, stored(AHEAD))];
                    let extents =
                        extents.map(|(at, location)| Extent { range: ByteRange::new(at, 2), location }).to_vec();
                    let reply = MetaReply::Extents { attr: grant.attr, extents, covered_to: u64::MAX, class };
                    MetaAnswer { reply, grants: vec![grant], stale: Vec::new() }
                }
                _ => MetaAnswer::from(MetaReply::Introduced { number: 1, exclusive: Vec::new(), lost: Vec::new() }),
            }),
            _ => std::future::pending().await,
        };
        (answer, Bytes::new())
    }
}

/// The calls that the mount makes for a READ.
async fn read_as_the_mount(fs: &Filesystem) -> Option<Bytes> {
    assert!(!fs.has_lost_lock(FILE, 2));
    let mut data = Vec::<u8>::new();
    for offset in [0, 2, 4] {
        let file = fs.begin_read(FILE, 2, ByteRange::new(offset, 2), true);
        fs.until_merged(FILE).await;
        let _prefetched = fs.begin_read(FILE, 3, ByteRange::new(1, 1 << 20), true).read_ahead().await;
        let before = file.attr()?;
        data.extend(file.pieces().await.ok()?.concat());
        file.attr().filter(|attr| attr.version == before.version)?;
    }
    Some(data.into())
}

/// A mount that has read the inline part of the file, and the server of its host.
async fn mounted() -> (Filesystem, impl Sized) {
    let (cluster, server) = cluster_of(Arc::new(Host), Duration::from_secs(20)).await;
    let fs = Filesystem::mount(&cluster, "scratch", "c").await.unwrap();
    fs.read(FILE, 0, 2).await.unwrap();
    (fs, server)
}

#[tokio::test]
async fn read_that_has_begun_sees_a_later_write_and_the_end_of_its_lease() {
    let (fs, _server) = mounted().await;
    let revoked = fs.begin_read(FILE, 2, ByteRange::new(0, 2), true);
    assert!(revoked.attr().is_some());
    fs.shards.leases.lock().release_lease(FILE, None);
    assert_eq!(revoked.attr(), None);
    assert_eq!(revoked.pieces().await.unwrap().concat(), CONTENT[..2]);
    let written = fs.begin_read(FILE, 2, ByteRange::new(0, 2), true);
    fs.files.get(FILE).lock().dirty.write(0, "ce".into());
    assert_eq!(written.pieces().await.unwrap().concat(), b"ce");
}

/// A `stat` holds the file while it waits for the delegation cache, under which an acquisition checks the file.
#[tokio::test]
async fn acquisition_does_not_wait_for_a_file_that_a_stat_holds() {
    let (fs, _server) = mounted().await;
    let (shards, file) = (fs.shards.clone(), fs.files.get(FILE));
    {
        let mut opens = shards.opens.lock();
        opens.open(FILE, false);
        opens.tell(FILE);
        opens.close(FILE, Some(0));
    }
    assert!(shards.can_be_idle(FILE));
    let (_held_by_stat, (done, result)) = (file.lock_to_read(), mpsc::channel());
    std::thread::spawn(move || done.send(shards.leases.delegations.look(|_| shards.can_be_idle(FILE))));
    assert_eq!(result.recv_timeout(Duration::from_secs(20)), Ok(false));
}

#[tokio::test]
async fn leased_file_is_read_while_the_node_wide_locks_are_held() {
    let (cluster, _server) = cluster_of(Arc::new(Host), Duration::from_secs(20)).await;
    let map = (*cluster.known_map().unwrap()).clone();
    let options = ClientOptions { read_around_bytes: 1 << 20, ..ClientOptions::default() };
    let cluster = Cluster::new(Vec::new(), ClusterKey::from_bytes([1; 32]), Role::Client, "c", options);
    cluster.learn(map);
    let fs = Filesystem::mount(&cluster, "scratch", "c").await.unwrap();
    fs.set_read_ahead(1 << 20);
    fs.fetcher.read_around.keep(AROUND, 0, vec![CONTENT[2..4].into()]);
    let _block = fs.fetcher.add_block(AHEAD, CONTENT[4..].into());
    fs.read(FILE, 0, WHOLE.len as u32).await.unwrap();
    // No other task runs from here on, so this copy stays current.
    let shards = &fs.shards;
    shards.leases.lock().renewed(FILE.shard(), 1, 0, u64::MAX);
    assert!(fs.begin_read(FILE, 2, WHOLE, false).attr().is_some());
    let _held = (shards.leases.lock(), shards.locks.held(), shards.accesses.hold());
    let _held_for_data = (
        fs.fetcher.read_around.hold(),
        fs.fetcher.read_ahead.hold_all_but(FILE),
        fs.fetcher.blocks.hold_all_but(Source::Stripe(AHEAD)),
    );
    let ((done, result), reader, runtime) = (mpsc::channel(), fs.clone(), tokio::runtime::Handle::current());
    let read = shards.leases.delegations.look(|_| {
        std::thread::spawn(move || {
            let _within = runtime.enter();
            let _ = done.send(read_as_the_mount(&reader).now_or_never().flatten());
        });
        result.recv_timeout(Duration::from_secs(20))
    });
    assert_eq!(read.expect("the read has waited for a lock").as_deref(), Some(CONTENT));
}
