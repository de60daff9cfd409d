use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use forebay_env::MemoryKv;
use forebay_types::Errno;

use super::*;

const SOON: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Directory {
    files: Mutex<BTreeMap<String, Bytes>>,
    is_down: AtomicBool,
}

fn refused(name: &str, errno: Errno) -> FsError {
    FsError::Namespace { path: name.into(), errno }
}

#[async_trait]
impl SegmentFiles for Directory {
    async fn list(&self) -> Result<Vec<String>, FsError> {
        Ok(self.files.lock().unwrap().keys().cloned().collect())
    }
    async fn read(&self, name: &str) -> Result<Bytes, FsError> {
        self.files.lock().unwrap().get(name).cloned().ok_or(refused(name, Errno::NoEntry))
    }
    async fn create(&self, name: &str, bytes: Bytes) -> Result<(), FsError> {
        let mut files = self.files.lock().unwrap();
        assert!(bytes.len() <= forebay_types::limits::INLINE_MAX);
        if self.is_down.load(Ordering::SeqCst) || files.contains_key(name) {
            return Err(refused(name, Errno::Exists));
        }
        files.insert(name.into(), bytes);
        Ok(())
    }
    async fn remove(&self, name: &str) -> Result<(), FsError> {
        self.files.lock().unwrap().remove(name).map(drop).ok_or(refused(name, Errno::NoEntry))
    }
}

fn empty() -> Journal {
    Journal::new(Arc::new(MemoryKv::new()))
}

/// Makes a journal the active one, applies the changes, and stops it when the cluster has them.
async fn serve(journal: &Journal, cluster: &Arc<Directory>, changes: &[(u32, Option<String>)]) {
    let sender = journal.replicate_every(cluster.clone(), Duration::ZERO).await.unwrap();
    for change in changes {
        journal.write_path_rules(std::slice::from_ref(change)).unwrap();
        assert!(journal.barrier().wait(SOON).await);
    }
    assert!(journal.barrier().wait(SOON).await);
    sender.abort();
}

fn entries(journal: &Journal) -> Vec<String> {
    journal.load_path_rules().unwrap()
}

#[tokio::test]
async fn each_host_continues_from_the_newer_copy() {
    let (first, second, cluster) = (empty(), empty(), Arc::default());
    first.write_path_rules(&[(1, Some("from a release without a copy"))]).unwrap();
    serve(&first, &cluster, &[(2, Some("first".into()))]).await;
    serve(&second, &cluster, &[(1, None), (3, Some("second".into()))]).await;
    let before_restore = cluster.files.lock().unwrap().clone();
    serve(&first, &cluster, &[(4, Some("back".into()))]).await;
    assert_eq!(entries(&first), ["first", "second", "back"]);
    *cluster.files.lock().unwrap() = before_restore;
    serve(&first, &cluster, &[]).await;
    assert_eq!(entries(&first), ["first", "second", "back"]);
}

#[tokio::test]
async fn large_entries_and_many_changes_leave_few_files() {
    let (first, second, cluster) = (empty(), empty(), Arc::default());
    let noise: String = (0..40_000u64).map(|n| format!("{:x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
    let mut changes = vec![(1, Some(noise.clone()))];
    changes.extend((0..3 * CHANGES_FILES).map(|n| (2, Some(n.to_string()))));
    serve(&first, &cluster, &changes).await;
    assert!(cluster.files.lock().unwrap().len() < 2 * CHANGES_FILES);
    serve(&second, &cluster, &[]).await;
    assert_eq!(entries(&second), [noise, (3 * CHANGES_FILES - 1).to_string()]);
}

#[tokio::test]
async fn a_barrier_holds_while_the_cluster_is_down_and_damage_is_an_error() {
    let (journal, cluster) = (empty(), Arc::<Directory>::default());
    cluster.is_down.store(true, Ordering::SeqCst);
    let sender = journal.replicate(cluster.clone()).await.unwrap();
    assert!(!journal.barrier().wait(Duration::from_millis(50)).await);
    cluster.is_down.store(false, Ordering::SeqCst);
    assert!(journal.barrier().wait(SOON).await);
    sender.abort();
    cluster.files.lock().unwrap().values_mut().for_each(|bytes| bytes.truncate(bytes.len() - 1));
    assert!(matches!(empty().replicate(cluster).await, Err(JournalError::Replica { .. })));
}

#[tokio::test]
async fn a_burst_of_changes_is_sent_at_once_and_the_rest_waits() {
    let (journal, cluster) = (empty(), Arc::<Directory>::default());
    let sender = journal.replicate_every(cluster, Duration::from_secs(3600)).await.unwrap();
    assert!(journal.barrier().wait(SOON).await);
    for change in 0..=SEGMENT_BURST {
        journal.write_path_rules(&[(1, Some(change))]).unwrap();
        assert!(journal.barrier().wait(SOON).await);
    }
    journal.write_path_rules(&[(2, Some(0))]).unwrap();
    assert!(!journal.barrier().wait(Duration::from_millis(50)).await);
    sender.abort();
}
