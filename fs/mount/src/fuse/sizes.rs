//! Sizes of files that the kernel is told by a notice.
//!
//! It drops the attributes of an answer where anything has happened to the file since it asked: a write, a notice, another answer. A `read` would
//! then end where the file did before another node made it longer. A notice is never dropped, so it must not be late: it says the
//! newest size that was told of the file since its request came, and who cuts the file off waits for it.

use std::sync::Mutex;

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
pub(super) struct Sizes {
    watched: Mutex<FxHashMap<InodeId, Newest>>,
    notices: UnderWay,
    /// Versions whose sizes the kernel has. Within one only its own programs change them.
    sure: Mutex<FxHashMap<InodeId, u64>>,
}

/// What is told of a file is noted until this is dropped.
pub(super) struct Watch<'a>(&'a Sizes, InodeId);

impl Sizes {
    pub fn watch(&self, ino: InodeId) -> Watch<'_> {
        lock(&self.watched).entry(ino).or_default().watchers += 1;
        Watch(self, ino)
    }

    /// The kernel is going to be told these attributes.
    pub fn told(&self, attr: &Attr) {
        if let Some(newest) = lock(&self.watched).get_mut(&attr.ino).filter(|newest| newest.version <= attr.version) {
            (newest.version, newest.size) = (attr.version, attr.size);
        }
    }

    /// Whether it has the size of these attributes already.
    pub fn is_sure(&self, attr: &Attr) -> bool {
        lock(&self.sure).get(&attr.ino) == Some(&attr.version)
    }

    /// A file has been cut off: ends when no notice can undo that.
    pub async fn cut(&self, attr: &Attr) {
        self.told(attr);
        self.notices.until_over(attr.ino, 0..1).await;
    }
}

impl Watch<'_> {
    /// Has the newest size told.
    pub async fn tell<F: Future<Output = ()>>(self, notice: impl FnOnce(u64) -> F) {
        let Self(sizes, ino) = self;
        let _under_way = sizes.notices.begin(ino, 0..1);
        let Newest { version, size, .. } = lock(&sizes.watched)[&ino];
        notice(size).await;
        let mut sure = lock(&sizes.sure);
        if sure.len() >= MOST_FILES {
            sure.clear();
        }
        sure.insert(ino, version);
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
