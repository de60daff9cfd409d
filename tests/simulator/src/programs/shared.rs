//! Programs that write the same files as other nodes: each its own region of one file, and a counter under a lock.
//!
//! Only these files can have conflicts, so only they may lose work. That must be reported.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use forebay_client::{ClientError, Filesystem};
use forebay_simulated_os::Machine;
use forebay_simulated_os::random::{below, one_in, pick};
use forebay_types::{ByteRange, Errno, FileLock, InodeId, LockKind, LockMode};
use forebay_wire::meta::{NewNode, SetAttr};

use super::files::overwritten;
use super::{TOP, USER, attempt, check_path, data, explain, store, think};
use crate::model::{Change, FileNumber, Outcome, model};

/// Neighbours share a block.
const REGION_BYTES: usize = 47_008;
const FILES: [(&str, u64); 2] = [("regions", 1 << 30), ("counter", 8)];

static INODES: OnceLock<[InodeId; 2]> = OnceLock::new();
static REGIONS: AtomicUsize = AtomicUsize::new(0);
/// A write that has timed out may take effect at any time.
static IS_COUNTER_IN_DOUBT: AtomicBool = AtomicBool::new(false);

/// Whether the node has reported a loss in each file.
type Losses = [AtomicBool; 2];

pub fn paths() -> [String; 2] {
    FILES.map(|(name, _)| format!("{TOP}/{name}"))
}

/// The file and the bytes of a path in the model. That of a region ends with `#` and its offset.
pub fn split(path: &str) -> (&str, ByteRange) {
    let region =
        |(file, offset): (_, &str)| (file, ByteRange::new(offset.parse().expect("an offset"), REGION_BYTES as u64));
    path.split_once('#').map_or((path, ByteRange::new(0, u32::MAX.into())), region)
}

fn inodes() -> [InodeId; 2] {
    *INODES.get().expect("the set-up has created them")
}

pub async fn prepare(fs: &Filesystem, top: InodeId) -> Result<(), ClientError> {
    let mut inodes = [top; 2];
    for ((name, size), ino) in FILES.into_iter().zip(&mut inodes) {
        *ino = fs.create(&USER, top, name.as_bytes(), NewNode::File, 0o644, true).await?.attr.ino;
        fs.truncate(&USER, *ino, SetAttr { size: Some(size), ..SetAttr::default() }).await?;
    }
    INODES.get_or_init(|| inodes);
    Ok(())
}

pub async fn run(fs: &Filesystem) {
    let offset = REGIONS.fetch_add(1, Relaxed) * REGION_BYTES;
    let path = format!("{}#{offset}", paths()[0]);
    let region = model().add_region(path.clone(), vec![0; REGION_BYTES].into());
    model().regions.insert(Machine::current(), region);
    let losses = watch_losses(fs);
    // The model has the outcomes.
    let _ = tokio::join!(write_region(fs, (&path, region), &losses[0]), count(fs, &losses[1]));
}

/// Fails at any loss that no conflict explains.
pub fn watch_losses(fs: &Filesystem) -> Arc<Losses> {
    let (region, losses) = (model().regions.get(&Machine::current()).copied(), Arc::<Losses>::default());
    let reported = losses.clone();
    fs.on_loss(move |loss| {
        let (file, mut model) = (inodes().iter().position(|ino| loss.ino == Some(*ino)), model());
        let window = model.open_window();
        let file = file.filter(|_| !model.close_window(window).is_calm);
        reported[file.unwrap_or_else(|| panic!("work was dropped without a conflict: {loss:?}"))].store(true, Relaxed);
        tracing::info!(?loss);
        model.count("losses");
        if let (Some(0), Some(region)) = (file, region) {
            model.lose(region);
        }
    });
    losses
}

/// Ends at a loss, and at a write whose outcome is unknown.
async fn write_region(
    fs: &Filesystem,
    (path, region): (&str, FileNumber),
    has_lost: &AtomicBool,
) -> Result<(), Outcome> {
    let [ino, _] = inodes();
    attempt("open the regions", fs.open(&USER, ino, true, true)).await?;
    while !model().is_ending && !has_lost.load(Relaxed) {
        let at = pick(&[0, below(REGION_BYTES)]);
        let data = data(REGION_BYTES - at - pick(&[0, below(REGION_BYTES - at)]));
        let changes = [Change::Contents(region, overwritten(&model().contents(region), at, &data).into())];
        model().begin(&changes);
        let what = format!("write {} at {at} of {path}", data.len());
        let written = attempt(&what, fs.write(ino, split(path).1.offset + at as u64, data)).await;
        if has_lost.load(Relaxed) || written == Err(Outcome::Unknown) {
            break;
        }
        model().end(&changes, written.err().unwrap_or(Outcome::Done));
        let window = model().open_window();
        if one_in(8) && store("fsync the regions", fs.fsync(ino)).await.is_ok() {
            model().sync(window, Some(region));
        } else if one_in(8) {
            attempt(&format!("read {path}"), check_path(fs, path, None)).await?;
        }
        think().await;
    }
    store("release the regions", fs.release(ino)).await
}

/// Fails if the counter has lost a stored increment.
pub async fn read_counter(fs: &Filesystem) -> Result<u64, ClientError> {
    let stored = model().counter.last().copied().unwrap_or(0);
    let found = u64::from_le_bytes(fs.read(inodes()[1], 0, 8).await?[..].try_into().expect("it has its size"));
    assert!(found >= stored || IS_COUNTER_IN_DOUBT.load(Relaxed), "the counter has gone back from {stored} to {found}");
    Ok(found)
}

async fn count(fs: &Filesystem, has_lost: &AtomicBool) -> Result<(), Outcome> {
    let [_, ino] = inodes();
    while !model().is_ending {
        attempt("open the counter", fs.open(&USER, ino, true, true)).await?;
        let handle = model().tick();
        let window = model().open_window();
        let counted = Box::pin(increment(fs, handle, has_lost)).await;
        if let Err(error) = counted
            && !fs.has_lost_lock(ino, handle)
        {
            explain("an increment", &error, window);
        }
        attempt("unlock the counter", fs.close_locks(ino, handle, Some(handle))).await?;
        attempt("release the counter", fs.release(ino)).await?;
        think().await;
    }
    Ok(())
}

async fn increment(fs: &Filesystem, handle: u64, has_lost: &AtomicBool) -> Result<(), ClientError> {
    let ([_, ino], kind, mode) = (inodes(), LockKind::Flock, LockMode::Exclusive);
    let lock =
        FileLock { session: fs.session(), kind, owner: handle, handle, first: 0, last: i64::MAX as u64, mode, pid: 1 };
    fs.lock(ino, lock, true).await?;
    has_lost.store(false, Relaxed);
    let next = read_counter(fs).await? + 1;
    tracing::debug!("count to {next}");
    if one_in(4) {
        think().await;
    }
    let doubt = |error: &ClientError| {
        if !matches!(error.errno(), Errno::NoSpace | Errno::Quota) && !fs.has_lost_lock(ino, handle) {
            IS_COUNTER_IN_DOUBT.store(true, Relaxed);
        }
    };
    fs.through_handle(ino, handle, fs.write(ino, 0, next.to_le_bytes().to_vec().into())).await.inspect_err(doubt)?;
    if one_in(4) {
        think().await;
    }
    fs.fsync(ino).await.inspect_err(doubt)?;
    let mut model = model();
    if !has_lost.load(Relaxed) {
        assert!(model.counter.insert(next) || IS_COUNTER_IN_DOUBT.load(Relaxed), "two nodes have counted to {next}");
    }
    Ok(())
}
