use std::os::unix::fs::{MetadataExt, PermissionsExt};

use bytes::Bytes;
use forebay_wire::frame::Service;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::*;
use crate::{Connector, Handler, NetError, PeerInfo, Role, Server};

#[test]
fn saved_key_loads_and_has_mode_0600() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    let key = ClusterKey::generate().unwrap();
    key.save(&path).unwrap();
    assert_eq!(ClusterKey::load(&path).unwrap(), key);
    let meta = std::fs::metadata(&path).unwrap();
    assert_eq!((meta.mode() & 0o7777, meta.len()), (0o600, 65));
    assert!(matches!(key.save(&path), Err(KeyError::Exists { .. })));
}

#[test]
fn open_or_damaged_files_are_refused_with_a_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    assert!(matches!(ClusterKey::load(&path), Err(KeyError::Io { .. })));
    ClusterKey::generate().unwrap().save(&path).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
    let error = ClusterKey::load(&path).unwrap_err();
    assert!(matches!(error, KeyError::Mode { mode: 0o644, .. }));
    assert!(error.to_string().contains("chmod 600"));
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    for text in ["", "abc\n", &"0".repeat(63), &"0".repeat(65), &"g".repeat(64), " \n\n"] {
        std::fs::write(&path, text).unwrap();
        assert!(matches!(ClusterKey::load(&path), Err(KeyError::Format { .. })), "{text:?}");
    }
    for (start, end) in [("", "\n\n"), ("", " \r\n"), ("\n  ", "\n \t\n")] {
        std::fs::write(&path, format!("{start}{}{end}", "01".repeat(32))).unwrap();
        assert_eq!(ClusterKey::load(&path).unwrap().derive("x"), ClusterKey::from_bytes([1; 32]).derive("x"));
    }
}

#[test]
fn subkeys_differ_and_debug_hides_the_key() {
    let key = ClusterKey::from_bytes([0xab; 32]);
    assert_ne!(key.derive("one purpose"), key.derive("another purpose"));
    assert_eq!(format!("{key:?}"), "ClusterKey(hidden)");
}

fn keys(bytes: &[u8]) -> Vec<Secret> {
    bytes.iter().map(|byte| [*byte; KEY_BYTES]).collect()
}

#[test]
fn steps_of_a_rotation_end_in_a_file_with_only_the_new_key() {
    let dir = tempfile::tempdir().unwrap();
    let (path, link) = (dir.path().join("cluster.key"), dir.path().join("link"));
    ClusterKey::from_bytes([1; 32]).save(&path).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
    std::os::unix::fs::symlink(&path, &link).unwrap();
    let open = || KeyFile::open(&link).unwrap();
    let (mut file, late) = (open(), open());
    let (old, new) = (file.fingerprints().remove(0), file.add().unwrap());
    file.save().unwrap();
    assert!(late.save().unwrap_err().to_string().contains("changed it meanwhile"));

    let mut file = open();
    assert_eq!(file.fingerprints(), [old.clone(), new.clone()]);
    assert!(file.retire(&old).unwrap_err().to_string().contains("is the current key"));
    assert!(file.promote("nonsense").unwrap_err().to_string().contains(&new));
    file.promote(&new).unwrap();
    file.promote(&new).unwrap();
    file.retire(&old).unwrap();
    file.save().unwrap();
    assert_eq!(open().fingerprints(), [new]);
    let meta = std::fs::metadata(&path).unwrap();
    assert_eq!((meta.mode() & 0o7777, meta.len()), (0o640, 65));
    assert!(link.is_symlink());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "no draft is left");

    for _ in 1..MAX_KEYS {
        file.add().unwrap();
    }
    assert!(file.add().unwrap_err().to_string().contains("the limit"));
}

#[test]
fn reload_keeps_the_keys_while_the_file_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.key");
    ClusterKey::from_bytes([1; 32]).save(&path).unwrap();
    let key = ClusterKey::load(&path).unwrap();
    std::fs::write(&path, format!("{}\n0101", "02".repeat(32))).unwrap();
    key.reload(&path);
    assert_eq!(key.held(), keys(&[1]));
    assert!(key.status().problem.unwrap().contains("hexadecimal"));

    std::fs::write(&path, format!("\u{feff}{}\r\n{}\r\n", "02".repeat(32), "03".repeat(32))).unwrap();
    key.reload(&path);
    assert_eq!((key.held(), key.status().problem), (keys(&[2, 3]), None));
    let derived = [2, 3, 1].map(|byte| ClusterKey::from_bytes([byte; 32]).derive("purpose"));
    assert_eq!(key.derive_with_retired("purpose"), derived);
}

const LONG: Duration = Duration::from_secs(60);

/// Replies to a request with a body once it gets a permit, and to others at once.
struct Gated(Semaphore);

#[async_trait::async_trait]
impl Handler for Gated {
    async fn handle(&self, _: &PeerInfo, _: Service, body: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        if !body.is_empty() {
            self.0.acquire().await.unwrap().forget();
        }
        (Vec::new(), Bytes::new())
    }
}

async fn serve(key: &ClusterKey) -> (Server, String, Arc<Gated>) {
    let gate = Arc::new(Gated(Semaphore::new(0)));
    let server = Server::bind("127.0.0.1:0".parse().unwrap(), key.clone(), "host", gate.clone()).await.unwrap();
    let address = server.local_addr().to_string();
    (server, address, gate)
}

async fn wait_for_connections(key: &ClusterKey, counts: &[u32]) {
    let reached = async {
        while !key.status().keys.iter().map(|key| &key.connections).eq(counts) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(LONG, reached).await.unwrap_or_else(|_| panic!("{:?} is not {counts:?}", key.status()));
}

#[tokio::test]
async fn peer_changes_to_a_promoted_key_without_failing_a_request() {
    let (hosts, ours) = (ClusterKey::of(keys(&[1, 2]), None), ClusterKey::of(keys(&[1]), None));
    let (_server, address, gate) = serve(&hosts).await;
    let peer = Connector::new(ours.clone(), Role::Client, "node1").peer(address, 1);
    let slow = peer.call(Service::Meta, vec![1], Bytes::new(), LONG);
    let rotate = async {
        wait_for_connections(&hosts, &[1, 0]).await;
        peer.call(Service::Meta, Vec::new(), Bytes::new(), LONG).await.unwrap();
        assert_eq!(hosts.status().keys[0].peers, ["node1"]);
        ours.replace(keys(&[2, 1]));
        while hosts.status().keys[1].connections == 0 {
            peer.call(Service::Meta, Vec::new(), Bytes::new(), LONG).await.unwrap();
        }
        wait_for_connections(&hosts, &[1, 1]).await;
        gate.0.add_permits(1);
    };
    tokio::join!(slow, rotate).0.unwrap();
    wait_for_connections(&hosts, &[0, 1]).await;
}

#[tokio::test]
async fn retired_key_loses_its_connections_and_is_refused() {
    let hosts = ClusterKey::of(keys(&[2, 1]), None);
    let (_server, address, _) = serve(&hosts).await;
    let connector = |held: &[u8]| Connector::new(ClusterKey::of(keys(held), None), Role::Client, "node1");
    let old = connector(&[1]).connect(&address).await.unwrap();
    // The host refuses this one's current key, and accepts its second.
    let new = connector(&[3, 2]).connect(&address).await.unwrap();
    wait_for_connections(&hosts, &[1, 1]).await;
    hosts.replace(keys(&[2]));
    timeout(LONG, old.closed()).await.unwrap();
    new.call(Service::Meta, Vec::new(), Bytes::new(), LONG).await.unwrap();
    assert!(matches!(connector(&[1]).connect(&address).await, Err(NetError::Auth { .. })));
}
