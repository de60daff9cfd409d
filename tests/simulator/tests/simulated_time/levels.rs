//! What hosts do before and after the end of an upgrade.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, ClientOptions, Cluster};
use forebay_net::{Role, call_chunk, call_cluster, call_meta, call_tier};
use forebay_testbed::files::{Writer, check_file, write_files};
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed, until};
use forebay_types::{Compression, Cred, Epoch, FsId, InodeId, SessionId, ShardId, Uuid};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::level::{HostLevel, Level};
use forebay_wire::map::HostState;
use forebay_wire::meta::{MetaCall, MetaReply, MetaRequest, ReadOp};
use forebay_wire::tier::{TierReply, TierRequest};
use tokio::time::{Instant, sleep};

/// Long enough for a killed host to release its port.
const DOWN_TIME: Duration = Duration::from_secs(1);

async fn ask(world: &Testbed, host: usize, request: ClusterRequest) -> ClusterReply {
    call_cluster(&world.cluster("asker").peer(&world.addresses()[host]), &request, TIMEOUT).await.unwrap()
}

async fn levels(world: &Testbed, host: usize) -> HostLevel {
    let ClusterReply::HostLevel(levels) = ask(world, host, ClusterRequest::HostLevel).await else {
        panic!("no levels")
    };
    levels
}

async fn finish(world: &Testbed) -> Result<ClusterReply, ClientError> {
    world.cluster("admin").administer(AdminRequest::FinishUpgrade(Level::NEWEST)).await
}

async fn assert_serves(world: &Testbed) {
    world.create_filesystem().await;
    write_files(&world.mount("writer").await, 4).await;
    world.check_files(4).await;
    // The rebuilders report this, so the background work has started.
    world.wait_status("every shard reports its stripes", TIMEOUT, |status| status.rebuild.unheard.is_empty()).await;
}

fn assert_names_remedy(error: impl ToString, level: Level) {
    let (text, at) = (error.to_string(), format!("the cluster is at level {level}"));
    assert!(text.contains(&at) && text.contains("'forebay cluster upgrade finish'"), "{text}");
}

#[test]
fn an_old_cluster_refuses_requests_until_finish_and_then_serves_without_a_restart() {
    crate::simulate(async || {
        let level = Level::THREE;
        let world = Testbed::form_at(Plan::THREE, level).await;
        let cluster = world.cluster("user");
        assert_eq!(cluster.current_level().await.unwrap(), level);
        sleep(Duration::from_secs(30)).await;
        assert!(world.status().await.map.hosts.iter().all(|host| host.state == HostState::Up));

        let began = Instant::now();
        let create = AdminRequest::CreateFs { name: FILESYSTEM.into(), compression: Compression::default() };
        assert_names_remedy(cluster.administer(create).await.unwrap_err(), level);
        let open = ClusterRequest::OpenSession { client: "user".into(), fs: FILESYSTEM.into() };
        assert_names_remedy(cluster.ask(&open).await.unwrap_err(), level);
        let call = MetaCall::Read {
            fs: FsId(1),
            session: SessionId(1),
            cred: Cred::ROOT,
            op: ReadOp::GetAttr { ino: InodeId::ROOT },
        };
        let read = MetaRequest { shard: ShardId(0), epoch: Epoch(0), number: 0, call };
        for (host, address) in world.addresses().iter().enumerate() {
            let peer = cluster.peer(address);
            let replies = (
                ask(&world, host, ClusterRequest::Scrub { begin: true }).await,
                call_meta(&peer, &read, TIMEOUT).await.unwrap().reply,
                call_chunk(&peer, &ChunkRequest::Stats, Bytes::new(), TIMEOUT).await.unwrap().0,
                call_tier(&peer, &TierRequest::Cancel { task: Uuid([1; 16]) }, TIMEOUT).await.unwrap(),
            );
            let (ClusterReply::Error(a), MetaReply::Error(b), ChunkReply::Error(c), TierReply::Error(d)) = &replies
            else {
                panic!("{replies:?}")
            };
            for text in [a.to_string(), b.to_string(), c.to_string(), d.to_string()] {
                assert_names_remedy(text, level);
            }
            assert_eq!(levels(&world, host).await.store, level, "the earlier release can still open the store");
        }
        assert!(began.elapsed() < Duration::from_secs(1), "a refusal was retried");

        finish(&world).await.unwrap();
        assert_serves(&world).await;
    });
}

/// The fourth host, which takes the replicas, is added if the cluster has only three.
fn finishes_without_a_dead_host(level: Level, hosts: usize) {
    crate::simulate(async move || {
        let mut world = Testbed::form_at(Plan { hosts, ..Plan::THREE }, level).await;
        let map = world.status().await.map;
        let dead = map.hosts.iter().position(|host| host.id == map.shards[0].replicas[0]).unwrap();
        let name = map.hosts[dead].name.clone();
        world.kill(dead);
        world.wait_status("the host is down", TIMEOUT, |status| status.map.hosts[dead].state == HostState::Down).await;
        let refusal = finish(&world).await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("host {name} is down")), "{refusal}");

        if hosts == 3 {
            world.add_host().await;
        }
        let cluster = world.cluster("admin");
        cluster.administer(AdminRequest::DrainHost { name: name.clone(), drain: true }).await.unwrap();
        let remove = AdminRequest::RemoveHost { name, force: true };
        until("the host is removed", 6 * TIMEOUT, async || cluster.administer(remove.clone()).await.is_ok()).await;
        finish(&world).await.unwrap();
        assert_serves(&world).await;
    });
}

#[test]
fn level_1_is_finished_after_the_removal_of_a_dead_host() {
    finishes_without_a_dead_host(Level::ONE, 4);
}

#[test]
fn level_3_is_finished_after_the_replacement_of_a_dead_host() {
    finishes_without_a_dead_host(Level::THREE, 3);
}

#[test]
fn hosts_that_are_killed_during_finish_serve_after_it() {
    crate::simulate(async || {
        let mut world = Testbed::form_at(Plan::THREE, Level::TWO).await;
        // A `finish` that has ended after the migration of one store.
        let leader = Cluster::new(Vec::new(), world.key().clone(), Role::Host, "h1", ClientOptions::default());
        let request = ClusterRequest::PrepareLevel(Level::NEWEST);
        let reply = call_cluster(&leader.peer(&world.addresses()[0]), &request, TIMEOUT).await.unwrap();
        assert!(matches!(reply, ClusterReply::HostLevel(levels) if levels.store == Level::NEWEST), "{reply:?}");
        world.kill(0);
        sleep(DOWN_TIME).await;
        world.restart(0).await;
        until("the upgrade is finished", TIMEOUT, async || finish(&world).await.is_ok()).await;

        // Before they have stored the new level.
        (0..3).for_each(|host| world.kill(host));
        sleep(DOWN_TIME).await;
        for host in 0..3 {
            world.restart(host).await;
        }
        assert_serves(&world).await;
    });
}

#[test]
fn the_previous_level_serves_and_keeps_its_stores_until_finish() {
    crate::simulate(async || {
        let mut world = Testbed::form_at(Plan::THREE, Level::SERVING).await;
        world.create_filesystem().await;
        let fs = world.mount("writer").await;
        write_files(&fs, 4).await;
        world.add_host().await;
        world.kill(1);
        sleep(DOWN_TIME).await;
        world.restart(1).await;
        world.wait_redundant(6 * TIMEOUT).await;
        sleep(Duration::from_secs(5)).await;
        for host in 0..4 {
            let expected = HostLevel { supported: Level::NEWEST, store: Level::SERVING, cluster: Level::SERVING };
            assert_eq!(levels(&world, host).await, expected);
        }

        let writer = Writer::start(&fs, 4);
        finish(&world).await.unwrap();
        let newest = HostLevel { supported: Level::NEWEST, store: Level::NEWEST, cluster: Level::NEWEST };
        for host in 0..4 {
            until("the host knows the level", TIMEOUT, async || levels(&world, host).await == newest).await;
        }
        check_file(&fs, 0).await;
        world.check_files(writer.end().await).await;
    });
}
