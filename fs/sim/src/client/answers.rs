//! Processes replies: updates cached entries and open files. Models `client`'s `namespace.rs`.

use bytes::Bytes;
use forebay_cache::{CloseOutcome, EntrySource, Target};
use forebay_types::{Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{MetaAnswer, MetaError, MetaReply};

use super::Client;
use super::programs::{CurrentOp, is_missing};
use super::tasks::TaskStep;
use crate::event::Step;
use crate::history::{Found, Op, Place, Seen};

/// The cached state of the names that an operation changes, as of its start.
#[derive(Default)]
pub(super) struct NamesBefore {
    places: Vec<Place>,
    /// A rename's source, and its known target.
    moved: Target,
    known_to: Option<Target>,
}

/// Converts a reply to its form in the history.
pub(super) fn found(reply: &MetaReply) -> Found {
    match reply {
        MetaReply::Entry { ino, kind, attr, created } => {
            Found::Entry { ino: *ino, kind: *kind, attr: *attr, created: *created }
        }
        MetaReply::Attr(attr) | MetaReply::Extents { attr, .. } => Found::Attr(Box::new(*attr)),
        MetaReply::Entries { entries, .. } => {
            Found::Names(entries.iter().map(|entry| (entry.name.clone(), entry.ino)).collect())
        }
        MetaReply::Error(MetaError::Posix(errno)) => Found::Refused(*errno),
        _ => Found::Done,
    }
}

impl Client {
    /// Answers an operation from the cache, if possible.
    pub(super) fn answer_here(&self, op: &Op, step: &Step<'_>) -> Option<(Found, Option<Seen>)> {
        let now = self.now(step);
        match op {
            // Lookups in delegated directories go to the delegated tree.
            Op::Lookup { at: (dir, name) } if self.delegation_cache.has_directory(self.parts.place(*dir, name)) => None,
            Op::Lookup { at: (dir, name) } => {
                let found = match self.cache.name(self.parts.place(*dir, name), name, now)? {
                    Some((ino, kind)) => Found::Entry { ino, kind, attr: None, created: false },
                    None => Found::Refused(Errno::NoEntry),
                };
                Some((found, None))
            }
            Op::GetAttr { ino } => match self.delegation_cache.attr(*ino) {
                // A split directory's attributes must be gathered from its partitions.
                Some(attr) if attr.parts > 0 => None,
                Some(attr) => {
                    let seen = (self.session, ino.shard(), self.delegation_cache.logged());
                    self.cache.is_valid(ino.shard(), now).then(|| (Found::Attr(Box::new(attr)), Some(seen)))
                }
                None if self.delegation_cache.is_gone(*ino) => None,
                None => {
                    let attr = *self.cache.attr(*ino, now)?;
                    let whole = if attr.parts == 0 {
                        Some(Found::Attr(Box::new(attr)))
                    } else {
                        self.cached_partitions(attr, now)
                    };
                    whole.map(|whole| (whole, None))
                }
            },
            _ => None,
        }
    }

    /// Marks the names that an operation changes as uncertain until [`Self::conclude`].
    pub(super) fn begin_changes(&mut self, op: &Op, step: &Step<'_>) -> NamesBefore {
        let now = self.now(step);
        let mut changing = NamesBefore::default();
        match op {
            Op::Create { at, .. } | Op::Mkdir { at } | Op::Unlink { at } | Op::Rmdir { at } | Op::Link { at, .. } => {
                changing.moved = self.cache.name(at.0, &at.1, now).flatten();
                changing.places.push(at.clone());
            }
            Op::Rename { from, to, .. } => {
                changing.moved = self.cache.name(from.0, &from.1, now).flatten();
                changing.known_to = self.cache.name(to.0, &to.1, now);
                changing.places.extend([from.clone(), to.clone()]);
            }
            _ => {}
        }
        for (dir, name) in &changing.places {
            self.cache.begin_change(*dir, name);
        }
        changing
    }

    /// Updates the client's state after an operation has ended.
    pub(super) fn conclude(
        &mut self,
        n: usize,
        doing: &CurrentOp,
        answer: Option<&MetaAnswer>,
        found: Option<&Found>,
        step: &mut Step<'_>,
    ) {
        self.end_changes(doing, found, answer);
        if let Some(answer) = answer {
            self.learn_names(&doing.placed, answer);
        }
        match (&doing.op, found) {
            (Op::Create { open: true, .. }, Some(Found::Entry { ino, created: true, .. })) => {
                self.opens.open(*ino, true);
                if self.delegation_cache.is_open(*ino) {
                    return;
                }
                self.opens.tell(*ino);
                if self.registered.get(&ino.shard()).copied().unwrap_or(0) == doing.introductions {
                    self.shard_knows_open(*ino, step);
                } else {
                    // The client registered with a new leader meanwhile, which may not know of this open.
                    self.then(n, Op::Reopen { ino: *ino });
                }
            }
            (Op::Lookup { .. } | Op::Open { .. } | Op::Reopen { .. }, Some(_)) if doing.task.here => {}
            (Op::Lookup { .. }, Some(found)) => self.note_found(&doing.placed, found),
            (Op::Open { ino, write }, Some(Found::Attr(_))) => {
                self.shard_knows_open(*ino, step);
                let next = if *write { None } else { self.ahead.opened(*ino, &Cred::ROOT) };
                if let Some(next) = next {
                    self.begin_job([TaskStep::OpenNext(next)], step);
                }
            }
            (Op::Reopen { ino }, Some(Found::Attr(_))) => self.shard_knows_open(*ino, step),
            // The open may still have been applied, or reported to a new leader.
            (Op::Open { ino, .. }, _) => {
                if matches!(self.end_open(*ino, None), CloseOutcome::Ends { .. }) {
                    self.then(n, Op::Forget { ino: *ino });
                }
            }
            (Op::GetAttr { ino }, _) if is_missing(found) => {
                self.missing(*ino, step.history.records[doing.record].start, step);
            }
            _ => {}
        }
    }

    /// Notes a lookup, since the program may open the file next.
    pub(super) fn note_found(&mut self, placed: &Op, found: &Found) {
        if let (Op::Lookup { at: (dir, name) }, Found::Entry { ino, kind: FileKind::Regular, .. }) = (placed, found) {
            self.ahead.found(*dir, name, *ino);
        }
    }

    fn learn_names(&mut self, op: &Op, answer: &MetaAnswer) {
        let Op::Lookup { at: (dir, name) } = op else { return };
        let version = answer.grants.iter().find(|g| g.attr.ino == *dir).map(|grant| grant.attr.version);
        let target = match &answer.reply {
            MetaReply::Entry { ino, kind, .. } => Some(Some((*ino, *kind))),
            MetaReply::Error(MetaError::Posix(Errno::NoEntry)) => Some(None),
            _ => None,
        };
        if let (Some(version), Some(target)) = (version, target) {
            self.learn_name(*dir, version, name, target, EntrySource::Used);
        }
    }

    /// Caches a name's target, unless the directory was delegated meanwhile: the reply would not reflect local changes.
    pub(super) fn learn_name(
        &mut self,
        dir: InodeId,
        version: u64,
        name: &Bytes,
        target: Target,
        learned: EntrySource,
    ) {
        if !self.delegation_cache.has_directory(dir) {
            self.cache.learn_name(dir, version, name, target, learned);
        }
    }

    /// Ends the uncertainty of an operation's names.
    pub(super) fn end_changes(&mut self, doing: &CurrentOp, found: Option<&Found>, answer: Option<&MetaAnswer>) {
        let changing = &doing.changing;
        let mut now: Vec<Option<Target>> = vec![None; changing.places.len()];
        if let Op::SetAttr { ino, .. } = &doing.placed {
            // Invalidate whether or not it was applied.
            self.parts_changed(*ino);
        }
        match (&doing.placed, found) {
            (Op::Create { .. } | Op::Mkdir { .. }, Some(Found::Entry { ino, kind, created: true, .. })) => {
                now[0] = Some(Some((*ino, *kind)));
            }
            (Op::Unlink { .. } | Op::Rmdir { .. }, Some(Found::Done)) => now[0] = Some(None),
            (Op::Rename { from, to, how }, Some(Found::Done)) => {
                if let Some(answer) = answer {
                    let known = (*how, changing.moved, changing.known_to);
                    now = self.cache.renamed((from.0, &from.1), (to.0, &to.1), known, answer).to_vec();
                }
            }
            _ => {}
        }
        for ((dir, name), now) in changing.places.iter().zip(now) {
            self.cache.end_change(*dir, name, now);
        }
    }
}
