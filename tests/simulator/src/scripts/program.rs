//! The steps that the programs of a node can take. Each records its calls in the [`history`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use forebay_client::{Allocation, ClientError, Filesystem, SnapshotReader};
use forebay_simulated_os::{self as os, Machine};
use forebay_types::{Attr, ByteRange, Cred, Errno, FileKind, FileLock, InodeId, LockKind, LockMode, Timestamp};
use forebay_wire::meta::{DirEntry, NewNode, RenameHow, SetAttr, SetTime, XattrWhen};

use super::history::{Call, Lock, NEVER, NOTHING, Register, SOMETHING, Write, check_leases, history};
use super::text::{number, seconds};
use crate::model::model;

const ROOT: &Cred = &Cred::ROOT;
const FIRST_MODE: u16 = 0o644;
const FIRST_DIRECTORY_MODE: u16 = 0o777;
/// Marks the times that `utime` sets.
const UTIME_NANOS: u32 = 999_999_937;
const XATTR: &[u8] = b"user.script";
/// A client prefetches no listing for a smaller page.
const PAGE: u32 = 256;

type Done<T = ()> = Result<T, ClientError>;
/// A directory and a name.
type Place = (InodeId, String);
/// A register, the value that a change needs there, if any, and the value that it leaves.
type Effect = (Register, Option<u64>, u64);

/// A node's open files and their locks, by program and path.
pub type OpenFiles = RefCell<BTreeMap<(String, String), (InodeId, Option<FileLock>)>>;

/// One step of a program.
pub struct Program<'a> {
    pub fs: &'a Filesystem,
    pub files: &'a OpenFiles,
    /// The program's name, and then the step.
    pub words: &'a [String],
}

fn name_at((dir, name): &Place) -> Register {
    Register::Name(*dir, name.clone())
}

/// The error of a call that has lost a race, or was refused for the state of a name.
fn refusal(error: &ClientError) -> Option<Errno> {
    use Errno::*;
    match error {
        ClientError::Posix(errno @ (NoEntry | Stale | Exists | NotEmpty | IsDirectory | NotDirectory | Invalid)) => {
            Some(*errno)
        }
        _ => None,
    }
}

fn read(call: &Call, register: Register, value: u64) {
    check_leases_of(&register);
    history().reads.push((call.clone(), register, value));
}

fn saw(call: &Call, place: &Place, attr: &Attr) {
    read(call, name_at(place), attr.ino.0);
    let is_first = [FIRST_MODE, FIRST_DIRECTORY_MODE].contains(&attr.mode);
    read(call, Register::Mode(attr.ino), if is_first { NOTHING } else { attr.mode.into() });
    read(call, Register::Owner(attr.ino), attr.uid.into());
    let time = if attr.atime.nanos == UTIME_NANOS { attr.atime.secs as u64 } else { NOTHING };
    read(call, Register::AccessTime(attr.ino), time);
}

fn check_leases_of(register: &Register) {
    match *register {
        Register::Name(ino, _)
        | Register::Mode(ino)
        | Register::Owner(ino)
        | Register::AccessTime(ino)
        | Register::Xattr(ino) => check_leases(ino, 0),
        Register::Word(ino, offset) => check_leases(ino, offset),
    }
}

fn word(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |value, byte| (value << 8) | u64::from(*byte))
}

fn unique() -> u64 {
    model().tick()
}

impl Program<'_> {
    pub async fn run(&self) {
        let words = Vec::from_iter(self.words[1..].iter().map(String::as_str));
        let result = Box::pin(self.step(&words)).await;
        tracing::debug!("{}: {result:?}", self.words.join(" "));
        model().count(if result.is_ok() { "steps" } else { "refusals" });
        if !result.as_ref().is_err_and(|error| refusal(error).is_some()) {
            self.need(result);
        }
    }

    /// Fails at an error, unless the node has been cut off.
    fn need<T>(&self, result: Done<T>) -> Option<T> {
        let is_excused = history().was_cut_off(Machine::current(), Duration::ZERO, os::now());
        let check = |error: &ClientError| assert!(is_excused, "{} has failed: {error}", self.words.join(" "));
        result.inspect_err(check).ok()
    }

    async fn step(&self, words: &[&str]) -> Done {
        let fs = self.fs;
        match *words {
            ["stat", path] => self.resolve(path).await.map(drop),
            ["list", path] => self.list(self.directory(path).await?, None).await.map(drop),
            [verb @ ("create" | "mkdir"), path] => self.make(verb == "mkdir", &self.place(path).await?).await.map(drop),
            ["mkdir", name, "on", shard] => self.make_on(name, number(shard)).await,
            [verb @ ("unlink" | "rmdir"), path] => self.remove(verb == "rmdir", &self.place(path).await?).await,
            ["rename", from, to] => self.rename(from, to, RenameHow::Replace).await,
            ["move", from, to] => self.rename(from, to, RenameHow::NoReplace).await,
            ["exchange", from, to] => self.rename(from, to, RenameHow::Exchange).await,
            ["link", from, to] => {
                let (ino, to) = (self.file(from).await?, self.place(to).await?);
                let (call, result) = self.call(fs.link(ROOT, ino, to.0, to.1.as_bytes())).await;
                self.changed(&call, result, vec![(name_at(&to), Some(NOTHING), ino.0)]).map(drop)
            }
            [verb @ ("chmod" | "chown" | "utime"), path] => self.set(verb, self.resolve(path).await?.ino).await,
            [verb @ ("setxattr" | "getxattr" | "removexattr"), path] => self.xattr(verb, self.file(path).await?).await,
            ["touch", path] => self.touch(path).await,
            ["fill", path, count] => {
                let dir = self.directory(path).await?;
                for n in 0..number::<u32>(count) {
                    self.make(false, &(dir, n.to_string())).await?;
                }
                Ok(())
            }
            // The history does not have these bytes, which start after the first MiB.
            ["stream", path, mib] => {
                let ino = self.open(path, true).await?;
                for at in 1..=number::<u64>(mib) {
                    fs.write(ino, at << 20, vec![7; 1 << 20].into()).await?;
                }
                self.close(&self.key(path)).await
            }
            ["open", path] => self.open(path, true).await.map(drop),
            ["read", path, offset] => {
                let ino = self.open(path, false).await?;
                self.need(self.read_word(ino, number(offset)).await);
                Ok(())
            }
            ["write", path, offset] => {
                let (ino, offset, value) = (self.open(path, true).await?, number(offset), unique());
                let (call, result) = self.call(fs.write(ino, offset, value.to_le_bytes().to_vec().into())).await;
                self.need(self.changed(&call, result, vec![(Register::Word(ino, offset), None, value)]));
                Ok(())
            }
            // The size is the offset of the first of the words that it removes.
            ["truncate", path, ref offsets @ ..] => {
                let (ino, offsets) =
                    (self.file(path).await?, Vec::from_iter(offsets.iter().map(|it| number::<u64>(it))));
                let set = SetAttr { size: offsets.first().copied(), ..SetAttr::default() };
                let (call, result) = self.call(fs.set(ROOT, ino, set)).await;
                let effects = offsets.into_iter().map(|offset| (Register::Word(ino, offset), None, NOTHING));
                self.changed(&call, result, effects.collect()).map(drop)
            }
            ["allocate", path, len] => {
                let (ino, how) = (self.open(path, true).await?, Allocation { zero: false, keep_size: false });
                self.need(Box::pin(fs.fallocate(ino, ByteRange::new(0, number(len)), how, false)).await);
                Ok(())
            }
            ["lock", path, "shared", wait] => self.lock(path, LockMode::Shared, seconds(wait)).await,
            ["lock", path, "exclusive", wait] => self.lock(path, LockMode::Exclusive, seconds(wait)).await,
            ["close", path] => self.close(&self.key(path)).await,
            ["close"] => {
                let all = Vec::from_iter(self.files.borrow().keys().cloned());
                for key in all {
                    self.close(&key).await?;
                }
                Ok(())
            }
            ["sync"] => {
                let (call, result) = self.call(fs.sync_all()).await;
                if self.need(result).is_some() {
                    history().synced(&call);
                }
                Ok(())
            }
            ["fsck"] => {
                let summary = fs.checker().run(false, |_| {}).await?;
                assert!(summary.findings.is_empty(), "fsck: {:?}", summary.findings);
                Ok(())
            }
            ["snapshot"] => self.snapshot().await,
            _ => panic!("a program has no step {words:?}"),
        }
    }

    async fn call<T>(&self, work: impl Future<Output = T>) -> (Call, T) {
        let began = os::now();
        let result = Box::pin(work).await;
        (Call { node: Machine::current(), step: self.words.join(" "), began, ended: os::now() }, result)
    }

    /// Records what the result of a change says about its registers.
    fn changed<T>(&self, call: &Call, result: Done<T>, effects: Vec<Effect>) -> Done<T> {
        let is_single = effects.len() == 1;
        for (register, before, value) in effects {
            check_leases_of(&register);
            let is_unsent = matches!(register, Register::Word(..)) || self.fs.operations_not_sent() > 0;
            let unsent_until = if is_unsent { NEVER } else { Duration::ZERO };
            let write = |ended, is_certain| {
                let write = Write { call: Call { ended, ..call.clone() }, value, is_certain, unsent_until };
                history().writes.entry(register.clone()).or_default().push(write);
            };
            match (result.as_ref().map_err(refusal), before) {
                (Ok(_), _) => {
                    before.into_iter().for_each(|before| read(call, register.clone(), before));
                    write(call.ended, true);
                }
                (Err(Some(Errno::Exists)), Some(NOTHING)) => read(call, register.clone(), SOMETHING),
                (Err(Some(Errno::NoEntry)), Some(SOMETHING)) if is_single => read(call, register.clone(), NOTHING),
                // Another node may have removed the inode before the client had its attributes.
                (Err(Some(Errno::NoEntry)), _) if is_single => write(call.ended, false),
                (Err(Some(_)), _) => {}
                (Err(None), _) => write(NEVER, false),
            }
        }
        result
    }

    async fn lookup(&self, place: &Place) -> Done<Attr> {
        let (call, found) = self.call(self.fs.lookup(ROOT, place.0, place.1.as_bytes())).await;
        match &found {
            Ok(attr) => saw(&call, place, attr),
            Err(ClientError::Posix(Errno::NoEntry)) => read(&call, name_at(place), NOTHING),
            Err(_) => {}
        }
        found
    }

    async fn directory(&self, path: &str) -> Done<InodeId> {
        let mut dir = self.fs.root();
        for name in path.split('/').filter(|name| !name.is_empty()) {
            let attr = self.lookup(&(dir, name.into())).await?;
            dir = (attr.kind == FileKind::Directory).then_some(attr.ino).ok_or(Errno::NotDirectory)?;
        }
        Ok(dir)
    }

    async fn place(&self, path: &str) -> Done<Place> {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok((self.directory(dir).await?, name.into()))
    }

    async fn resolve(&self, path: &str) -> Done<Attr> {
        self.lookup(&self.place(path).await?).await
    }

    async fn file(&self, path: &str) -> Done<InodeId> {
        let attr = self.resolve(path).await?;
        Ok((attr.kind == FileKind::Regular).then_some(attr.ino).ok_or(Errno::IsDirectory)?)
    }

    async fn make(&self, is_directory: bool, place: &Place) -> Done<InodeId> {
        let (dir, name) = (place.0, place.1.as_bytes());
        let make = async {
            match is_directory {
                true => self.fs.mkdir(ROOT, dir, name, FIRST_DIRECTORY_MODE).await,
                false => self.fs.create(ROOT, dir, name, NewNode::File, FIRST_MODE, true).await.map(|it| it.attr),
            }
        };
        let (call, made) = self.call(make).await;
        let value = made.as_ref().map_or(SOMETHING, |attr| attr.ino.0);
        self.changed(&call, made, vec![(name_at(place), Some(NOTHING), value)]).map(|attr| attr.ino)
    }

    /// Makes a directory in the root that lives on the given shard.
    async fn make_on(&self, name: &str, shard: u16) -> Done {
        for attempt in 0..100 {
            let place = (self.fs.root(), format!("{name}.{attempt}"));
            if self.make(true, &place).await?.shard().0 == shard {
                return self.rename(&place.1, name, RenameHow::NoReplace).await;
            }
            self.remove(true, &place).await?;
        }
        panic!("no directory lands on shard {shard}");
    }

    async fn remove(&self, is_directory: bool, place: &Place) -> Done {
        let (fs, dir, name) = (self.fs, place.0, place.1.as_bytes());
        let remove =
            async { if is_directory { fs.rmdir(ROOT, dir, name).await } else { fs.unlink(ROOT, dir, name).await } };
        let (call, result) = self.call(remove).await;
        self.changed(&call, result, vec![(name_at(place), Some(SOMETHING), NOTHING)])
    }

    async fn set(&self, verb: &str, ino: InodeId) -> Done {
        let (mut set, mut value) = (SetAttr::default(), 1 + unique());
        let register = match verb {
            "chmod" => {
                value = 1 + value % 0o377;
                set.mode = Some(value as u16);
                Register::Mode(ino)
            }
            "chown" => {
                set.uid = Some(value as u32);
                Register::Owner(ino)
            }
            _ => {
                set.atime = Some(SetTime::At(Timestamp { secs: value as i64, nanos: UTIME_NANOS }));
                Register::AccessTime(ino)
            }
        };
        let (call, result) = self.call(self.fs.set(ROOT, ino, set)).await;
        self.changed(&call, result, vec![(register, None, value)]).map(drop)
    }

    async fn xattr(&self, verb: &str, ino: InodeId) -> Done {
        let (fs, register, value) = (self.fs, Register::Xattr(ino), 1 + unique());
        let work = async {
            match verb {
                "getxattr" => fs.getxattr(ROOT, ino, XATTR).await.map(Some),
                "setxattr" => {
                    fs.setxattr(ROOT, ino, XATTR, &value.to_le_bytes(), XattrWhen::Always).await.map(|()| None)
                }
                _ => fs.removexattr(ROOT, ino, XATTR).await.map(|()| None),
            }
        };
        match self.call(work).await {
            (call, Ok(Some(found))) => read(&call, register, word(&found)),
            (call, Err(ClientError::Posix(Errno::NoData))) => read(&call, register, NOTHING),
            (_, Err(error)) if verb == "getxattr" => return Err(error),
            (call, result) => {
                self.changed(&call, result, vec![(register, None, if verb == "setxattr" { value } else { NOTHING })])?;
            }
        }
        Ok(())
    }

    /// The two names must not be links of one file.
    async fn rename(&self, from: &str, to: &str, how: RenameHow) -> Done {
        let (from, to) = (self.place(from).await?, self.place(to).await?);
        if from == to {
            return Ok(());
        }
        let rename = self.fs.rename(ROOT, (from.0, from.1.as_bytes()), (to.0, to.1.as_bytes()), how);
        let (call, result) = self.call(rename).await;
        let (left, replaced) = match how {
            RenameHow::Replace => (NOTHING, None),
            RenameHow::NoReplace => (NOTHING, Some(NOTHING)),
            RenameHow::Exchange => (SOMETHING, Some(SOMETHING)),
        };
        self.changed(&call, result, vec![(name_at(&from), Some(SOMETHING), left), (name_at(&to), replaced, SOMETHING)])
    }

    /// Lists a directory as it is now, or in a snapshot that a call has taken.
    async fn list(&self, dir: InodeId, snapshot: Option<(&SnapshotReader, &Call)>) -> Done<Vec<DirEntry>> {
        let pages = async {
            let mut all = Vec::<DirEntry>::new();
            loop {
                let after = all.last().map_or(0, |entry| entry.cookie);
                let (page, is_last) = match snapshot {
                    Some((reader, _)) => reader.readdir(ROOT, dir, after, PAGE, false).await?,
                    None => self.fs.readdir(ROOT, dir, after, PAGE, true).await?,
                };
                all.extend(page);
                if is_last {
                    return Done::Ok(all);
                }
            }
        };
        let (call, all) = self.call(pages).await;
        let mut all: Vec<DirEntry> = all?;
        all.retain(|entry| entry.name != "." && entry.name != "..");
        let entries = all.iter().map(|entry| (entry.name.escape_ascii().to_string(), entry.ino.0)).collect();
        history().listings.push((snapshot.map_or(call, |(_, taken)| taken.clone()), dir, entries));
        Ok(all)
    }

    /// Lists all directories, and returns the number of names of each inode.
    pub async fn walk(&self, snapshot: Option<(&SnapshotReader, &Call)>) -> Done<BTreeMap<InodeId, u64>> {
        let (mut directories, mut names) = (vec![self.fs.root()], BTreeMap::<InodeId, u64>::new());
        while let Some(dir) = directories.pop() {
            for entry in self.list(dir, snapshot).await? {
                let count = *names.entry(entry.ino).and_modify(|count| *count += 1).or_insert(1);
                directories.extend((entry.kind == FileKind::Directory && count == 1).then_some(entry.ino));
            }
        }
        Ok(names)
    }

    /// Takes a snapshot, checks it and deletes it.
    async fn snapshot(&self) -> Done {
        let (cluster, name) = (self.fs.cluster(), format!("s{}", unique()));
        let (call, taken) = self.call(cluster.create_snapshot(self.fs.id(), &name)).await;
        if taken.is_err() && !history().faults.is_empty() {
            return Ok(());
        }
        let reader = self.fs.snapshot(taken?.id);
        for (ino, names) in self.walk(Some((&reader, &call))).await.expect("a snapshot is whole") {
            let attr = reader.getattr(ino).await.expect("a snapshot is whole");
            let links = if attr.kind == FileKind::Directory { 1 } else { u64::from(attr.nlink) };
            assert_eq!(names, links, "a snapshot is torn: the names and links of {ino}");
        }
        model().count("snapshots");
        cluster.delete_snapshot(reader.id(), false).await
    }

    fn key(&self, path: &str) -> (String, String) {
        (self.words[0].clone(), path.into())
    }

    /// Opens a file, unless this program has it open already.
    async fn open(&self, path: &str, writes: bool) -> Done<InodeId> {
        if let Some((ino, _)) = self.files.borrow().get(&self.key(path)) {
            return Ok(*ino);
        }
        let ino = self.file(path).await?;
        Box::pin(self.fs.open(ROOT, ino, !writes, writes)).await?;
        check_leases(ino, 0);
        self.files.borrow_mut().insert(self.key(path), (ino, None));
        Ok(ino)
    }

    /// Opens a file again with `O_CREAT`. One that exists is only looked up.
    async fn touch(&self, path: &str) -> Done {
        self.close(&self.key(path)).await?;
        let place = self.place(path).await?;
        let create = self.fs.create_open(ROOT, place.0, place.1.as_bytes(), FIRST_MODE.into(), false);
        match self.call(create).await {
            (call, Ok(found)) if !found.created => saw(&call, &place, &found.attr),
            (call, made) => {
                let value = made.as_ref().map_or(SOMETHING, |made| made.attr.ino.0);
                let made = self.changed(&call, made, vec![(name_at(&place), Some(NOTHING), value)])?;
                self.files.borrow_mut().insert(self.key(path), (made.attr.ino, None));
            }
        }
        Ok(())
    }

    pub async fn read_word(&self, ino: InodeId, offset: u64) -> Done {
        let (call, bytes) = self.call(self.fs.read(ino, offset, 8)).await;
        read(&call, Register::Word(ino, offset), word(&bytes?));
        Ok(())
    }

    /// Opens a file again and locks it. Gives up after `wait`.
    async fn lock(&self, path: &str, mode: LockMode, wait: Duration) -> Done {
        self.close(&self.key(path)).await?;
        let (ino, handle) = (self.open(path, false).await?, unique());
        let (session, kind, last) = (self.fs.session(), LockKind::Flock, i64::MAX as u64);
        let lock = FileLock { session, kind, owner: handle, handle, first: 0, last, mode, pid: handle as u32 };
        let limit = if wait.is_zero() { NEVER } else { wait };
        match self.call(tokio::time::timeout(limit, self.fs.lock(ino, lock, !wait.is_zero()))).await {
            (call, Ok(Ok(()))) => {
                history().locked(handle, Lock { call, ino, is_exclusive: mode == LockMode::Exclusive, taken_at: None });
                self.files.borrow_mut().insert(self.key(path), (ino, Some(lock)));
                model().count("locks");
                Ok(())
            }
            (_, Err(_) | Ok(Err(ClientError::Posix(Errno::Again)))) => Ok(()),
            (_, Ok(failed)) => failed,
        }
    }

    async fn close(&self, key: &(String, String)) -> Done {
        let Some((ino, lock)) = self.files.borrow_mut().remove(key) else { return Ok(()) };
        if let Some(lock) = lock {
            // Any reply of the leader brings the news of a loss.
            let (call, reply) = self.call(self.fs.conflicting_lock(ino, lock)).await;
            let held = history().locks.remove(&lock.handle).expect("it was granted");
            let is_taken = self.need(reply).is_some() && held.taken_at.is_some_and(|at| at < call.began);
            assert!(!is_taken || self.fs.has_lost_lock(ino, lock.handle), "a lock is lost unnoticed: {:?}", held.call);
            self.need(Box::pin(self.fs.close_locks(ino, lock.handle, Some(lock.handle))).await);
        }
        self.need(Box::pin(self.fs.release(ino)).await);
        Ok(())
    }
}
