use std::io;
use std::time::Duration;

use super::*;
use crate::abi::Encoded;

const KERNEL: Negotiated =
    Negotiated { kernel_minor: 36, flags: 0, write_bytes: 1 << 20, expires_names: true, can_resend: false };

/// A port that blocks notifications about node 1 until it is released.
struct Held(Mutex<std::sync::mpsc::Receiver<()>>);

impl Port for Held {
    fn send(&self, _slot: u64, what: &Encoded) -> io::Result<()> {
        let node = u64::from_ne_bytes(what.head[16..24].try_into().unwrap());
        match node {
            1 => drop(self.0.lock().unwrap().recv()),
            2 => return Err(io::Error::from_raw_os_error(nix::libc::ENOENT)),
            3 => return Err(io::Error::from_raw_os_error(nix::libc::ENODEV)),
            _ => {}
        }
        Ok(())
    }
}

#[tokio::test]
async fn blocked_notification_does_not_block_others() {
    let (release, held) = std::sync::mpsc::channel();
    let port: Arc<dyn Port> = Arc::new(Held(Mutex::new(held)));
    let notifier = Notifier::start(&port, KERNEL).unwrap();
    let first = notifier.clone();
    let first = tokio::spawn(async move { first.inval_inode(NodeId(1), 0, 0).await });
    let others = async {
        notifier.inval_inode(NodeId(4), 0, 0).await.unwrap();
        // `ENOENT` counts as success: the kernel had nothing cached.
        notifier.inval_entry(NodeId(2), "name".into()).await.unwrap();
        assert_eq!(notifier.delete(NodeId(3), NodeId(5), "name".into()).await, Err(Errno::ENODEV));
        notifier.store(NodeId(4), 0, "data".into()).await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(20), others).await.unwrap();
    assert!(!first.is_finished());
    release.send(()).unwrap();
    first.await.unwrap().unwrap();
}

#[tokio::test]
async fn blocked_expiry_waits_for_timeout_and_blocks_nothing_else() {
    let (release, held) = std::sync::mpsc::channel();
    let port: Arc<dyn Port> = Arc::new(Held(Mutex::new(held)));
    let notifier = Notifier::start(&port, KERNEL).unwrap();
    let names = |life| vec![(Bytes::from_static(b"a"), Instant::now() + life), ("b".into(), Instant::now())];
    let all = async {
        // Returns at once, long before the dentries would time out.
        notifier.expire_names(NodeId(4), names(Duration::from_secs(3600))).await;
        // Dentries that have timed out need no notification.
        notifier.expire_names(NodeId(1), names(Duration::ZERO)).await;
        let held = Instant::now();
        for _ in 0..2 * NAME_THREADS {
            notifier.expire_names(NodeId(1), names(Duration::from_millis(50))).await;
        }
        assert!(held.elapsed() >= Duration::from_millis(50), "the kernel holds them");
        notifier.inval_inode(NodeId(4), 0, 0).await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(20), all).await.unwrap();
    drop(release);
}

#[tokio::test]
async fn dentry_expiry_is_as_negotiated() {
    let (_release, held) = std::sync::mpsc::channel();
    let port: Arc<dyn Port> = Arc::new(Held(Mutex::new(held)));
    assert!(!Notifier::start(&port, Negotiated { expires_names: false, ..KERNEL }).unwrap().expires_names());
    assert!(Notifier::start(&port, KERNEL).unwrap().expires_names());
}

#[tokio::test]
async fn attributes_are_invalidated_while_all_threads_block() {
    let (_release, held) = std::sync::mpsc::channel();
    let port: Arc<dyn Port> = Arc::new(Held(Mutex::new(held)));
    let notifier = Notifier::start(&port, KERNEL).unwrap();
    for _ in 0..THREADS {
        tokio::time::timeout(Duration::ZERO, notifier.inval_inode(NodeId(1), 0, 0)).await.unwrap_err();
    }
    tokio::time::timeout(Duration::from_secs(20), notifier.inval_attributes(NodeId(4))).await.unwrap().unwrap();
}
