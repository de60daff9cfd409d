//! Starts the split of large directories. Models `server`'s `metadata/calls/split.rs`.

use forebay_meta::{Input, parts_of};
use forebay_types::{InodeId, ShardId};

use super::calls::CallKind;
use super::{FS, Host};
use crate::event::Step;

/// Timeout for a delegation to be released. The next create in the directory starts another attempt.
const RELEASE_TIMEOUT_NS: u64 = 60_000_000_000;

impl Host {
    /// Splits a directory once it is not delegated. Repeated requests are ignored while the split is pending.
    pub(super) fn split(&mut self, shard: ShardId, dir: InodeId, step: &mut Step<'_>) {
        let is_this = |input: &Input| matches!(input, Input::Split { dir: other, .. } if *other == dir);
        if self.is_under_way(is_this) {
            return;
        }
        let parts = parts_of(self.map.shards.len() as u16);
        let what = CallKind::Change { fs: FS, input: Input::Split { fs: FS, dir, parts } };
        self.begin_call(None, shard, 0, what, RELEASE_TIMEOUT_NS, step);
    }
}
