//! Name prefetch. Models `client`'s `name_prefetch.rs`. Lookups do not wait for it, so that it races with them.
//! For the same reason, the files' attributes are prefetched right after the page, not at their first use.

use forebay_types::{FileKind, InodeId, LeaseMode};
use forebay_wire::meta::ReadOp;

use super::tasks::{Flow, TaskStep};
use super::{Client, Requester, TIMEOUT_NS};
use crate::event::Step;
use crate::history::{Found, Op};

impl Client {
    /// Starts a prefetch, if one is due, for a lookup that the cache could not answer.
    pub(super) fn prefetch_names(&mut self, placed: &Op, step: &mut Step<'_>) {
        let Op::Lookup { at: (dir, _) } = *placed else { return };
        let now = self.now(step);
        if !step.faults.prefetching || self.cache.mode(dir, now) != Some(LeaseMode::Shared) {
            return;
        }
        let version = self.cache.attr(dir, now).map(|attr| attr.version);
        if let Some(read) = version.and_then(|version| self.names.missed(dir, version)) {
            self.begin_job([TaskStep::ReadHere(read.clone()), TaskStep::Read(read), TaskStep::NamesListed(dir)], step);
        }
    }

    /// Handles a name prefetch's reply or timeout.
    pub(super) fn names_listed(&mut self, requester: Requester, dir: InodeId, step: &mut Step<'_>) -> Flow {
        let got = self.take_got(requester);
        let grant = got.as_ref().and_then(|answer| answer.grants.iter().find(|grant| grant.attr.ino == dir));
        let version = grant.map(|grant| grant.attr.version);
        let page = got.and_then(|answer| self.entries_of(dir, answer)).zip(version);
        self.names.ended(dir, page.as_ref().map(|((entries, end), version)| (*version, &entries[..], *end)));
        let (entries, now) = (page.map(|((entries, _), _)| entries).unwrap_or_default(), self.now(step));
        let files = entries.iter().filter(|entry| entry.kind != FileKind::Directory).map(|entry| entry.ino);
        let is_unknown = |ino: InodeId| self.known(ino, now).is_none() && !self.delegation_cache.is_gone(ino);
        let inodes: Vec<InodeId> = files.filter(|ino| ino.shard() == dir.shard() && is_unknown(*ino)).collect();
        if inodes.is_empty() {
            return Flow::On;
        }
        let call = self.read_of(ReadOp::GetAttrs { inodes });
        let flow = self.call_for_task(requester, dir.shard(), call, TIMEOUT_NS, step);
        self.only_once(requester);
        flow
    }

    /// Notes an operation that the cache answered.
    pub(super) fn note_name_used(&mut self, placed: &Op, found: &Found) {
        if let (Op::Lookup { at: (dir, _) }, Found::Entry { ino, .. }) = (placed, found) {
            self.prefetched_names += usize::from(self.names.used(*dir, *ino));
        }
    }
}
