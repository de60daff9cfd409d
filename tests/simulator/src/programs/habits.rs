//! Ways to work on one file that meet races which random operations seldom do.

use std::time::Duration;

use forebay_client::Filesystem;
use forebay_simulated_os::Machine;
use forebay_simulated_os::random::below;
use forebay_types::InodeId;
use forebay_wire::meta::SetAttr;
use tokio::time::{sleep, timeout};

use super::files::{change, overwritten};
use super::{USER, attempt, check_path, data, pause, store, think};
use crate::model::{Change, FileNumber, Outcome, model};

const PIECE_BYTES: usize = 512;

/// What a program does with a single file.
#[derive(Clone, Copy, Debug)]
pub enum Habit {
    /// Keeps it fragmented, and changes it just when a host may be defragmenting it.
    Scatter,
    /// Changes it now and then, while all nodes keep reading it from their caches.
    Publish,
    /// Overwrites its bytes while they are being flushed.
    Rewrite,
}

pub struct OpenFile<'a> {
    pub fs: &'a Filesystem,
    pub ino: InodeId,
    pub number: FileNumber,
    pub path: &'a str,
}

/// Reads the files that nodes have published.
pub async fn watch(fs: &Filesystem) {
    while !model().is_ending {
        let paths = model().published.clone();
        for (path, ..) in paths.values() {
            // The model has the outcome.
            let _ = attempt(&format!("watch {path}"), check_path(fs, path, None)).await;
        }
        // Several times for each change.
        sleep(pause() / 4).await;
    }
}

/// Checks their cached sizes, also while [`watch`] waits for the network.
pub async fn watch_cache(fs: &Filesystem) {
    while !model().is_ending {
        let paths = model().published.clone();
        for (_, ino, number) in paths.into_values() {
            let window = model().open_window();
            fs.seen(ino).inspect(|attr| model().check_size(number, attr.size, window));
        }
        // Many times in a lease period.
        sleep(Duration::from_millis(500)).await;
    }
}

impl OpenFile<'_> {
    pub async fn follow(&self, habit: Habit) -> Result<(), Outcome> {
        let &Self { fs, ino, path, .. } = self;
        attempt(&format!("open {path}"), fs.open(&USER, ino, true, true)).await?;
        let work = async {
            match habit {
                Habit::Scatter => self.scatter().await?,
                Habit::Publish => self.publish().await?,
                Habit::Rewrite => self.rewrite().await?,
            }
            self.sync().await?;
            think().await;
            attempt(&format!("read {path}"), check_path(fs, path, None)).await
        };
        work.await.and(store(&format!("release {path}"), fs.release(ino)).await)
    }

    async fn write(&self, at: usize, len: usize) -> Result<(), Outcome> {
        let data = data(len);
        let changes = [Change::Contents(self.number, overwritten(&model().contents(self.number), at, &data).into())];
        change(&format!("write {len} at {at} of {}", self.path), &changes, self.fs.write(self.ino, at as u64, data))
            .await
    }

    async fn truncate(&self, size: usize) -> Result<(), Outcome> {
        let old = model().contents(self.number);
        let changes = [Change::Contents(self.number, overwritten(&old[..size.min(old.len())], size, &[]).into())];
        let truncate = self.fs.truncate(&USER, self.ino, SetAttr { size: Some(size as u64), ..SetAttr::default() });
        change(&format!("truncate {} to {size}", self.path), &changes, truncate).await.map(drop)
    }

    async fn sync(&self) -> Result<(), Outcome> {
        let window = model().open_window();
        store(&format!("fsync {}", self.path), self.fs.fsync(self.ino))
            .await
            .map(|()| model().sync(window, Some(self.number)))
    }

    async fn scatter(&self) -> Result<(), Outcome> {
        self.truncate(0).await?;
        self.write(0, 80 * PIECE_BYTES).await?;
        self.sync().await?;
        for piece in 0..40 {
            self.write(2 * piece * PIECE_BYTES, PIECE_BYTES).await?;
        }
        self.sync().await?;
        // A host that reads the extents takes the exclusive lease away. No event announces that here.
        sleep(Duration::from_secs(4)).await;
        let _ = timeout(Duration::from_secs(3), async {
            while self.fs.writes_behind(self.ino) {
                sleep(Duration::from_millis(2)).await;
            }
        })
        .await;
        sleep(Duration::from_millis(below(20) as u64)).await;
        self.write(below(80) * PIECE_BYTES, PIECE_BYTES).await
    }

    async fn publish(&self) -> Result<(), Outcome> {
        model().published.insert(Machine::current(), (self.path.to_owned(), self.ino, self.number));
        // A file that changes often is not leased.
        sleep(pause()).await;
        self.truncate(below(100)).await
    }

    async fn rewrite(&self) -> Result<(), Outcome> {
        self.write(0, 40_000).await?;
        // Many of these flushes meet the start of a fault.
        think().await;
        let (synced, written) = tokio::join!(biased; self.sync(), self.write(below(40_000), PIECE_BYTES));
        written.and(synced)
    }
}
