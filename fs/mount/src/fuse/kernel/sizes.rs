//! Sizes of files that the kernel is known to have.
//!
//! It drops the attributes of an answer where anything has happened to the file since it asked: a write, a notice, another answer. A `read` would
//! then end where the file did before another node made it longer. A notice is never dropped, so it must not be late: it says the
//! newest size that was told of the file since its request came, and who cuts the file off waits for it. `stat` tells its program the size of an
//! answer that is dropped, and a mapping of so many bytes would end by SIGBUS: it gets a notice too, where the kernel may have a smaller one. That is
//! also so beside a write of this node, which makes the file longer there only when its thread runs again.
//!
//! No notice makes a file shorter. After each truncation the mount looks once, before the kernel goes by its size, and has it ask until it has
//! taken an answer ([`Probe`](forebay_fuse::session::Probe)).

use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_fuse::Errno;
use forebay_types::{Attr, InodeId};
use rustc_hash::FxHashMap;

use crate::fuse::kernel::lock;
use crate::fuse::under_way::UnderWay;

/// Files of which it is remembered that they were told, before all are forgotten.
const MOST_FILES: usize = 8192;

#[derive(Default)]
struct Newest {
    watchers: usize,
    version: u64,
    size: u64,
}

/// See the module.
#[derive(Default)]
pub(in crate::fuse) struct Sizes {
    watched: Mutex<FxHashMap<InodeId, Newest>>,
    notices: UnderWay,
    /// Versions whose sizes the kernel has. Within one only its own programs change them.
    sure: Mutex<FxHashMap<InodeId, u64>>,
    /// The least size that it may have, of files that other nodes may have changed since it has heard of them.
    least: Mutex<FxHashMap<InodeId, u64>>,
    /// The last write of a file, which the kernel may not have ended: its thread, and where it ends. There is one at a time.
    writes: Mutex<FxHashMap<InodeId, (u32, u64)>>,
    /// How many truncations it has followed, of files that have had any.
    shortened: Mutex<FxHashMap<InodeId, u32>>,
    /// Until when programs of this node may leave it with too large a size.
    unsteady: Mutex<FxHashMap<InodeId, Instant>>,
}

/// What is told of a file is noted until this is dropped.
pub(in crate::fuse) struct Watch<'a>(&'a Sizes, InodeId);

impl Sizes {
    pub fn watch(&self, ino: InodeId) -> Watch<'_> {
        lock(&self.watched).entry(ino).or_default().watchers += 1;
        Watch(self, ino)
    }

    /// The kernel is going to be told these attributes.
    pub fn told(&self, attr: &Attr) {
        if let Some(newest) = lock(&self.watched).get_mut(&attr.ino).filter(|newest| newest.version <= attr.version) {
            // Within a version a file only grows, by what is written behind.
            let least = if newest.version == attr.version { newest.size } else { 0 };
            (newest.version, newest.size) = (attr.version, attr.size.max(least));
        }
        lock(&self.least).entry(attr.ino).and_modify(|least| *least = attr.size.min(*least));
    }

    /// Other nodes may change a file from now on, of which the kernel has been told this size.
    pub fn shared(&self, ino: InodeId, size: u64) {
        let mut all = lock(&self.least);
        let least = all.get(&ino).map_or(size, |least| size.min(*least));
        remember(&mut all, ino, least);
    }

    /// Whether the kernel may take a file to be shorter than these attributes say.
    pub fn may_be_behind(&self, attr: &Attr) -> bool {
        lock(&self.least).get(&attr.ino).is_some_and(|least| *least < attr.size)
    }

    /// A thread writes to a file, up to byte `end`.
    pub fn writing(&self, ino: InodeId, thread: u32, end: u64) {
        remember(&mut lock(&self.writes), ino, (thread, end));
    }

    /// A thread closes a file, so the kernel has ended its writes.
    pub fn closed(&self, ino: InodeId, thread: u32) {
        self.forget_write(ino, |(writer, _)| writer == thread);
    }

    fn forget_write(&self, ino: InodeId, is_over: impl FnOnce((u32, u64)) -> bool) {
        let mut writes = lock(&self.writes);
        if writes.get(&ino).copied().is_some_and(is_over) {
            writes.remove(&ino);
        }
    }

    /// Whether these attributes may have their size from a write of another thread that the kernel has not ended.
    pub fn may_be_early(&self, attr: &Attr, thread: u32) -> bool {
        lock(&self.writes).get(&attr.ino).is_some_and(|&(writer, end)| writer != thread && end == attr.size)
    }

    /// Whether it has the size of these attributes already.
    pub fn is_sure(&self, attr: &Attr) -> bool {
        lock(&self.sure).get(&attr.ino) == Some(&attr.version)
    }

    /// Whether it has no size from before the last truncation that these attributes know of.
    pub fn is_short_enough(&self, attr: &Attr) -> bool {
        match lock(&self.shortened).get(&attr.ino) {
            Some(followed) => *followed == attr.truncations && !lock(&self.unsteady).contains_key(&attr.ino),
            None => attr.truncations == 0,
        }
    }

    /// A look that was begun then has found it so.
    pub fn shortened(&self, attr: &Attr, begun: Instant) {
        remember(&mut lock(&self.shortened), attr.ino, attr.truncations);
        let mut unsteady = lock(&self.unsteady);
        if unsteady.get(&attr.ino).is_some_and(|until| *until <= begun) {
            unsteady.remove(&attr.ino);
        }
    }

    /// A program of this node changes a file's size, which the kernel follows when that runs again: no look counts for so long.
    pub fn unsteady(&self, ino: InodeId, time: Duration) {
        remember(&mut lock(&self.unsteady), ino, Instant::now() + time);
    }

    /// The same of a truncation. Its shard does not count one that cuts off only what was written behind.
    pub fn cutting(&self, ino: InodeId, time: Duration) {
        remember(&mut lock(&self.shortened), ino, 0);
        self.unsteady(ino, time);
    }

    /// A file has been cut off: ends when no notice can undo that.
    pub async fn cut(&self, attr: &Attr) {
        self.told(attr);
        self.notices.until_over(attr.ino, 0..1).await;
    }
}

fn remember<T>(all: &mut FxHashMap<InodeId, T>, ino: InodeId, what: T) {
    if all.len() >= MOST_FILES {
        all.clear();
    }
    all.insert(ino, what);
}

impl Watch<'_> {
    /// Has the newest size told. Once begun, the notice goes on if this is dropped.
    pub async fn tell<F>(self, notice: impl FnOnce(u64) -> F) -> Result<(), Errno>
    where
        F: Future<Output = Result<(), Errno>> + Send + 'static,
    {
        let Self(sizes, ino) = self;
        let under_way = sizes.notices.begin(ino, 0..1);
        let Newest { version, size, .. } = lock(&sizes.watched)[&ino];
        let notice = notice(size);
        let told = tokio::spawn(async move {
            let _under_way = under_way;
            notice.await
        });
        told.await.unwrap_or(Err(Errno::ENODEV))?;
        remember(&mut lock(&sizes.sure), ino, version);
        sizes.forget_write(ino, |(_, end)| end <= size);
        let watched = lock(&sizes.watched);
        lock(&sizes.least).entry(ino).and_modify(|least| *least = size.min(watched[&ino].size));
        Ok(())
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.0.watched);
        match all.get_mut(&self.1) {
            Some(newest) if newest.watchers > 1 => newest.watchers -= 1,
            _ => drop(all.remove(&self.1)),
        }
    }
}

#[cfg(test)]
#[path = "sizes_tests.rs"]
mod tests;
