//! A program that writes until the drives are full. Every write that it was granted must find its space.

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_simulated_os::{Machine, random};
use forebay_types::{Cred, InodeId};
use tokio::time::sleep;

use super::{REQUEST_BYTES, RETRY, attempt, store};
use crate::model::{Outcome, model};

pub async fn run(fs: &Filesystem) {
    while !model().is_ending {
        if is_wanted() {
            // The fault ends all the same.
            let _ = fill(fs).await;
        }
        // The faults come from another process.
        sleep(RETRY).await;
    }
}

fn is_wanted() -> bool {
    model().filler == Some(Machine::current())
}

fn block(ino: InodeId, at: u64) -> Bytes {
    let mut bytes = vec![0; REQUEST_BYTES];
    random::fill(&mut bytes, ino.0 ^ at);
    bytes.into()
}

async fn check_end(fs: &Filesystem, ino: InodeId, size: u64) -> Result<(), ClientError> {
    for at in (size.saturating_sub(16 << 20)..size).step_by(REQUEST_BYTES) {
        assert!(
            fs.read(ino, at, REQUEST_BYTES as u32).await? == block(ino, at),
            "the filler is wrong at {at} of {size}"
        );
    }
    Ok(())
}

/// The file has no name, so that only a snapshot that is taken meanwhile keeps it. The administrator deletes those.
async fn fill(fs: &Filesystem) -> Result<(), Outcome> {
    let ino = attempt("create a filler", fs.tmpfile(&Cred::ROOT, fs.root(), 0o600.into(), false)).await?.ino;
    model().filler_files.push(ino);
    let mut size = 0;
    while is_wanted() && attempt("fill", fs.write(ino, size, block(ino, size))).await.is_ok() {
        size += REQUEST_BYTES as u64;
    }
    let stored = store("fsync the filler", fs.fsync(ino)).await;
    let checked = attempt("read the filler", check_end(fs, ino, size)).await;
    while is_wanted() {
        // The faults come from another process.
        sleep(RETRY).await;
    }
    attempt("release the filler", fs.release(ino)).await.and(stored).and(checked)
}
