//! Checks linearizability per register: each directory entry, and each inode's attributes.
//!
//! A whole namespace is too large for a search over all orders of concurrent operations. Here the order of a register's
//! values is known from its shard's log, which reduces Wing and Gong's search to a walk. At each value, it consumes
//! every read that saw the value and that no unfinished operation must precede, then advances to the next value under
//! the same condition. A write takes effect between its first application and its reply, or at any later time if there
//! was no reply.
//!
//! Forebay promises slightly less than linearizability. Before a change has completed, a session can see it while still
//! holding the revoked lease, and then serve the old value from that lease. The same applies to the originator before
//! its reply, and to a caller that is refused because of the change, unless the refusal is for an existing name.
//! Leaders' replies are therefore checked as one history. Each client's cached reads are checked against other clients'
//! reads in it, except during its own changes: a cached value is never older than a completed write or another client's
//! read.
//!
//! Registers are checked independently, so neither the atomicity of a rename across directories nor that of a listing
//! is checked. A refusal with several possible causes, such as `NoEntry` from a rename, adds no constraint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_types::{Attr, Errno, FileKind, InodeId, OpId};
use forebay_wire::meta::RenameHow;

use super::{Rule, Target, Watch};
use crate::history::{Found, History, Op, Place, Record};

/// The register values that are consistent with a read.
#[derive(Clone)]
enum ReadConstraint<V> {
    This(V),
    /// Any value that satisfies the predicate.
    Any(fn(&V) -> bool),
}

impl<V: PartialEq> ReadConstraint<V> {
    fn fits(&self, value: &V) -> bool {
        match self {
            Self::This(seen) => seen == value,
            Self::Any(fits) => fits(value),
        }
    }
}

#[derive(Clone)]
struct Read<V> {
    record: usize,
    client: u32,
    cached: bool,
    /// False for a refused change, unless it was refused because the name exists.
    is_read: bool,
    start: u64,
    end: u64,
    saw: ReadConstraint<V>,
}

struct Write<V> {
    start: u64,
    end: u64,
    client: Option<u32>,
    value: V,
}

type Reads<K, V> = BTreeMap<K, Vec<Read<V>>>;

/// Checks all registers.
pub(crate) fn check(watch: &mut Watch, history: &History) {
    let (mut names, mut attrs) = (Reads::new(), Reads::new());
    for (n, record) in history.records.iter().enumerate() {
        if watch.log.counts(record)
            && let Some((end, found)) = &record.end
        {
            reads_of(watch, (n, record, *end), found, &mut names, &mut attrs);
        }
    }
    let mut found = Vec::new();
    let record = |op: Option<OpId>| op.and_then(|id| history.of(id)).map(|n| (n, &history.records[n]));
    for (place, reads) in names {
        let all = || watch.names.get(&place).into_iter().flatten();
        let writes = all().map(|w| write(w.at, record(w.op), history, w.after)).collect::<Vec<_>>();
        if let Err(stuck) = walks(&writes, &reads) {
            let before = all().map(|w| (w.at, w.op, format!("{:?}", w.after)));
            found.push(describe(&format!("name {:?} of {}", place.1, place.0), &stuck, history, before));
        }
    }
    for (ino, reads) in attrs {
        let all = || watch.attrs.get(&ino).into_iter().flatten();
        let version = |attr: Option<Attr>| attr.map(|attr| attr.version);
        let writes = all().map(|w| write(w.at, record(w.op), history, version(w.attr))).collect::<Vec<_>>();
        if let Err(stuck) = walks(&writes, &reads) {
            let before = all().map(|w| (w.at, w.op, format!("version {:?}", version(w.attr))));
            found.push(describe(&format!("attributes of {ino}"), &stuck, history, before));
        }
    }
    found.into_iter().for_each(|detail| watch.violated(Rule::Linearizable, detail));
}

fn write<V>(at: u64, by: Option<(usize, &Record)>, history: &History, value: V) -> Write<V> {
    let end = by.map_or(u64::MAX, |(n, _)| history.end_of(n));
    Write { start: at, end, client: by.map(|(_, record)| record.client), value }
}

type Stuck = (String, Option<usize>);

/// Walks the leaders' replies, then each client's cached reads together with the other clients' reads.
fn walks<V: Clone + PartialEq + std::fmt::Debug>(
    writes: &[Write<Option<V>>],
    reads: &[Read<Option<V>>],
) -> Result<(), Stuck> {
    walk(writes, reads.iter().filter(|read| !read.cached).cloned().collect())?;
    let caching_clients: BTreeSet<u32> = reads.iter().filter(|read| read.cached).map(|read| read.client).collect();
    for client in caching_clients {
        let own = || writes.iter().filter(|write| write.client == Some(client));
        let by_others = |read: &&Read<_>| {
            let during = |write: &Write<_>| write.start <= read.end && read.start <= write.end;
            read.is_read && !own().any(during)
        };
        let counts = |read: &&Read<_>| match (read.cached, read.client == client) {
            (true, true) => true,
            (false, false) => by_others(read),
            _ => false,
        };
        walk(writes, reads.iter().filter(counts).cloned().collect())?;
    }
    Ok(())
}

/// Describes a violation, with the last few writes before it.
fn describe(
    register: &str,
    (what, record): &Stuck,
    history: &History,
    writes: impl Iterator<Item = (u64, Option<OpId>, String)>,
) -> String {
    let mut lines = vec![format!("{register}: {what}")];
    let of = |record: &Record| format!("client {}: {record:?}", record.client);
    let end = record.map_or(u64::MAX, |record| history.end_of(record));
    let before: Vec<_> = writes.take_while(|(at, ..)| *at <= end).collect();
    for (at, op, value) in before.iter().rev().take(3).rev() {
        let by = op.and_then(|id| history.of(id)).map(|record| of(&history.records[record]));
        lines.push(format!("    at {at} {value} by {}", by.unwrap_or_else(|| "nobody".into())));
    }
    lines.extend(record.map(|record| format!("    then {}", of(&history.records[record]))));
    lines.join("\n")
}

/// Performs the walk described in the module documentation. The error names the position and the operation at which it
/// got stuck.
fn walk<V: PartialEq + std::fmt::Debug>(
    writes: &[Write<Option<V>>],
    mut all: Vec<Read<Option<V>>>,
) -> Result<(), Stuck> {
    // Reads that start after some required predecessor has ended need not be considered yet.
    all.sort_by_key(|read| read.start);
    let (mut all, mut reads) = (VecDeque::from(all), Vec::new());
    // For each write, the earliest end among it and all later writes.
    let mut later = vec![u64::MAX; writes.len() + 1];
    for n in (0..writes.len()).rev() {
        later[n] = later[n + 1].min(writes[n].end);
    }
    let mut value = &None;
    for n in 0..=writes.len() {
        while let Some(read) = all.pop_front_if(|read| read.start <= later[n]) {
            reads.push(read);
        }
        loop {
            let bound = reads.iter().map(|read| read.end).min().unwrap_or(u64::MAX).min(later[n]);
            let before = reads.len();
            reads.retain(|read| read.start > bound || !read.saw.fits(value));
            if reads.len() == before {
                break;
            }
        }
        let Some(write) = writes.get(n) else { break };
        if let Some(read) = reads.iter().filter(|read| read.end < write.start).min_by_key(|read| read.end) {
            let what =
                format!("it was {value:?} until {} and a read that ended before saw something else", write.start);
            return Err((what, Some(read.record)));
        }
        if later[n + 1] < write.start {
            return Err((format!("{:?} was applied after a later write was answered", write.value), None));
        }
        value = &write.value;
    }
    match reads.first().or(all.front()) {
        Some(read) => Err((format!("a read is not linearizable; the last value was {value:?}"), Some(read.record))),
        None => Ok(()),
    }
}

const IS_THERE: ReadConstraint<Target> = ReadConstraint::Any(Option::is_some);

fn of_kind(directory: bool) -> ReadConstraint<Target> {
    if directory {
        ReadConstraint::Any(|target| target.is_some_and(|(_, kind)| kind == FileKind::Directory))
    } else {
        ReadConstraint::Any(|target| target.is_some_and(|(_, kind)| kind != FileKind::Directory))
    }
}

/// Records the constraints that a completed operation puts on registers.
fn reads_of(
    watch: &mut Watch,
    (n, record, end): (usize, &Record, u64),
    found: &Found,
    names: &mut Reads<Place, Target>,
    attrs: &mut Reads<InodeId, Option<u64>>,
) {
    let Record { client, cached, start, .. } = *record;
    let is_read =
        is_read(&record.op) || matches!(found, Found::Refused(Errno::Exists) | Found::Entry { created: false, .. });
    let mut name = |place: &Place, saw| {
        names.entry(place.clone()).or_default().push(Read { record: n, client, cached, is_read, start, end, saw })
    };
    match (&record.op, found) {
        (Op::Lookup { at }, Found::Entry { ino, kind, .. }) => name(at, ReadConstraint::This(Some((*ino, *kind)))),
        (Op::Create { at, .. }, Found::Entry { ino, kind, created: false, .. }) => {
            name(at, ReadConstraint::This(Some((*ino, *kind))));
        }
        // A removed directory has no entries, so this also holds if the directory is gone.
        (Op::Lookup { at } | Op::Unlink { at } | Op::Rmdir { at }, Found::Refused(Errno::NoEntry)) => {
            name(at, ReadConstraint::This(None));
        }
        (
            Op::Create { at, .. }
            | Op::Mkdir { at }
            | Op::Link { at, .. }
            | Op::Rename { to: at, how: RenameHow::NoReplace, .. },
            Found::Refused(Errno::Exists),
        ) => name(at, IS_THERE),
        (Op::Unlink { at }, Found::Refused(Errno::IsDirectory)) => name(at, of_kind(true)),
        (Op::Rmdir { at }, Found::Refused(Errno::NotEmpty)) => name(at, of_kind(true)),
        (Op::Rmdir { at }, Found::Refused(Errno::NotDirectory)) => name(at, of_kind(false)),
        (Op::ReadDir { dir }, Found::Names(listed)) => {
            check_once(watch, *dir, listed, record);
            let known = watch.names.range((*dir, bytes::Bytes::new())..).take_while(|((d, _), _)| d == dir);
            let known: BTreeSet<&bytes::Bytes> = known.map(|((_, name), _)| name).collect();
            for known in known {
                let seen = listed.iter().find(|(name, _)| name == known).map(|(_, ino)| *ino);
                let value = watch.names.get(&(*dir, known.clone())).into_iter().flatten();
                let seen = seen.map(|ino| value.filter_map(|w| w.after).find(|(i, _)| *i == ino));
                match seen {
                    None => name(&(*dir, known.clone()), ReadConstraint::This(None)),
                    Some(Some(target)) => name(&(*dir, known.clone()), ReadConstraint::This(Some(target))),
                    Some(None) => name(&(*dir, known.clone()), ReadConstraint::Any(|_| false)),
                }
            }
        }
        _ => {}
    }
    attr_of(watch, (n, record, end), found, attrs);
}

/// Records the constraints that a completed operation puts on attributes.
fn attr_of(
    watch: &mut Watch,
    (n, record, end): (usize, &Record, u64),
    found: &Found,
    attrs: &mut Reads<InodeId, Option<u64>>,
) {
    let Record { client, cached, start, .. } = *record;
    let is_read = is_read(&record.op);
    let gone = |op: &Op| match op {
        Op::GetAttr { ino } | Op::SetAttr { ino, .. } | Op::Reserve { ino, .. } => Some(*ino),
        _ => None,
    };
    let told: Vec<(Attr, bool)> = match found {
        Found::Attr(attr) => vec![(**attr, cached)],
        Found::Entry { attr, .. } => attr.iter().map(|attr| (*attr, cached)).collect(),
        // Check each partition separately; nothing is promised about their sum.
        Found::Parts(parts) => parts.clone(),
        _ => Vec::new(),
    };
    for (attr, cached) in told {
        check_content(watch, &attr, record);
        let saw = ReadConstraint::This(Some(attr.version));
        attrs.entry(attr.ino).or_default().push(Read { record: n, client, cached, is_read, start, end, saw });
    }
    if let (Found::Refused(Errno::NoEntry), Some(ino)) = (found, gone(&record.op)) {
        attrs.entry(ino).or_default().push(Read {
            record: n,
            client,
            cached,
            is_read,
            start,
            end,
            saw: ReadConstraint::This(None),
        });
    }
}

fn is_read(op: &Op) -> bool {
    matches!(op, Op::Lookup { .. } | Op::GetAttr { .. } | Op::ReadDir { .. })
}

/// Checks that a listing repeats no name that was unchanged during it.
fn check_once(watch: &mut Watch, dir: InodeId, listed: &[(bytes::Bytes, InodeId)], record: &Record) {
    let end = record.end.as_ref().map_or(u64::MAX, |(end, _)| *end);
    let mut seen = BTreeSet::new();
    for (name, _) in listed.iter().filter(|(name, _)| !seen.insert(name)) {
        let writes = watch.names.get(&(dir, name.clone())).into_iter().flatten();
        if !writes.into_iter().any(|write| (record.start..=end).contains(&write.at)) {
            let detail = format!("{name:?} of {dir} is listed twice, and has not changed: {record:?}");
            return watch.violated(Rule::Linearizable, detail);
        }
    }
}

/// Checks that attributes match the logged ones of the same version.
fn check_content(watch: &mut Watch, attr: &Attr, record: &Record) {
    let writes = watch.attrs.get(&attr.ino).into_iter().flatten();
    let known = writes.filter_map(|write| write.attr).find(|known| known.version == attr.version);
    if known.as_ref() != Some(attr) {
        let detail = format!("a version of {} was returned that never existed: {record:?}, but {known:?}", attr.ino);
        watch.violated(Rule::Linearizable, detail);
    }
}
