//! Directory listing prefetch. Models `client`'s `list_prefetch.rs`.

use forebay_cache::{ListingHead, ListingState};
use forebay_meta::listing::Page;
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::ReadOp;

use super::split::BEFORE_NAMES;
use super::tasks::{Flow, TaskStep};
use super::{Client, Requester};
use crate::event::Step;
use crate::faults::InjectedBug;

/// Listings per thousand that are prefetched again, since the simulated programs rarely walk a tree.
const AGAIN: u32 = 300;

impl Client {
    /// Returns a directory's prefetched listing, if it is ready. The model does not wait for one in flight.
    pub(super) fn listed_ahead(&mut self, dir: InodeId, step: &mut Step<'_>) -> Option<Page> {
        for next in self.listings.begins(dir) {
            self.begin_job([TaskStep::ListPrefetcher(next)], step);
        }
        let version = match step.bug {
            Some(InjectedBug::OldListings) => Some(0),
            _ => self.cache.attr(dir, self.now(step)).map(|attr| attr.version),
        };
        match self.listings.take(dir, &Cred::ROOT, version) {
            ListingState::Yes(entries) if !self.delegation_cache.has_directory(dir) => Some((entries, true)),
            _ => None,
        }
    }

    /// Notes a listing received from a shard.
    pub(super) fn note_listed(&mut self, dir: InodeId, page: &Page, step: &mut Step<'_>) {
        self.listings.listed(&page.0);
        if step.rng.chance(AGAIN) {
            self.begin_job([TaskStep::ListPrefetcher(dir)], step);
        }
    }

    pub(super) fn list_ahead(&mut self, requester: Requester, dir: InodeId, step: &Step<'_>) -> Flow {
        let read = ReadOp::ReadDir { dir, after: BEFORE_NAMES, limit: step.faults.listed_at_once, with_attrs: true };
        self.first(requester, [TaskStep::ReadHere(read.clone()), TaskStep::Read(read), TaskStep::ListedAhead(dir)])
    }

    pub(super) fn end_listing_ahead(&mut self, requester: Requester, dir: InodeId, step: &Step<'_>) -> Flow {
        let got = self.take_got(requester);
        let version = got.as_ref().and_then(|answer| answer.grants.iter().find(|grant| grant.attr.ino == dir));
        let version = version.map(|grant| grant.attr.version);
        let had = got.and_then(|answer| self.entries_of(dir, answer)).zip(version).map(|((entries, end), version)| {
            let version = if step.bug == Some(InjectedBug::OldListings) { 0 } else { version };
            ListingHead { cred: Cred::ROOT, version, entries, end }
        });
        had.iter().for_each(|had| self.listings.listed(&had.entries));
        self.listings.ended(dir, had);
        Flow::On
    }
}
