//! A program that creates, changes, renames and removes files.

use std::collections::BTreeMap;

use forebay_client::{Author, ClientError, Filesystem, Writer};
use forebay_simulated_os::random::{below, one_in, pick};
use forebay_types::{ByteRange, Errno, InodeId};
use forebay_wire::meta::{RenameHow, SetAttr};

use super::habits::OpenFile;
use super::{REQUEST_BYTES, SHARED, TOP, USER, attempt, check_listing, check_path, data, store, think};
use crate::model::{Change, FileNumber, Outcome, model};
use crate::plan::Plan;

const FILES_MAX: usize = 8;
const FILE_MAX_BYTES: usize = 3 << 20;

#[derive(Clone)]
struct Place {
    dir: InodeId,
    name: String,
    path: String,
}

#[derive(Clone)]
struct File {
    place: Place,
    ino: InodeId,
    number: FileNumber,
}

struct Program<'a> {
    fs: &'a Filesystem,
    plan: &'a Plan,
    directories: BTreeMap<String, InodeId>,
    /// An operation takes its files out. It does not put them back if its outcome is unknown.
    files: Vec<File>,
}

pub async fn run(fs: &Filesystem, plan: &Plan) {
    let mut program = Program { fs, plan, directories: BTreeMap::new(), files: Vec::new() };
    while !model().is_ending {
        // The model has the outcome.
        let _ = Box::pin(program.step()).await;
        think().await;
    }
}

pub async fn run_habit(fs: &Filesystem, plan: &Plan) {
    let mut program = Program { fs, plan, directories: BTreeMap::new(), files: Vec::new() };
    while !model().is_ending {
        // The model has the outcome.
        let _ = if program.directories.is_empty() {
            Box::pin(program.make_directory()).await
        } else if program.files.is_empty() {
            Box::pin(program.create()).await
        } else {
            Box::pin(program.follow_habit()).await
        };
        think().await;
    }
}

pub async fn change<T>(
    what: &str,
    changes: &[Change],
    operation: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Outcome> {
    model().begin(changes);
    let result = attempt(what, operation).await;
    model().end(changes, result.as_ref().err().copied().unwrap_or(Outcome::Done));
    result
}

pub fn overwritten(old: &[u8], at: usize, new: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; old.len().max(at + new.len())];
    bytes[..old.len()].copy_from_slice(old);
    bytes[at..at + new.len()].copy_from_slice(new);
    bytes
}

impl Program<'_> {
    async fn step(&mut self) -> Result<(), Outcome> {
        match below(12) {
            _ if self.directories.is_empty() || one_in(40) => self.make_directory().await,
            _ if self.files.len() < 2 => self.create().await,
            0..3 if self.files.len() < FILES_MAX => self.create().await,
            0..3 => self.remove().await,
            3..7 => self.open_and_modify().await,
            7..9 => self.rename().await,
            _ => {
                let path = if one_in(self.plan.looks_at_others_one_in) {
                    pick(&model().paths())
                } else {
                    pick(&self.files).place.path
                };
                if let Some((dir, _)) = path.rsplit_once('/').filter(|_| one_in(3)) {
                    attempt(&format!("list {dir}"), check_listing(self.fs, dir)).await?;
                }
                attempt(&format!("read {path}"), check_path(self.fs, &path, None)).await
            }
        }
    }

    async fn follow_habit(&mut self) -> Result<(), Outcome> {
        let (fs, file) = (self.fs, self.take_file());
        let open = OpenFile { fs, ino: file.ino, number: file.number, path: &file.place.path };
        let worked = open.follow(self.plan.habit).await;
        self.files.extend((worked != Err(Outcome::Unknown)).then_some(file));
        worked
    }

    fn take_file(&mut self) -> File {
        self.files.swap_remove(below(self.files.len()))
    }

    fn new_place(&self) -> Place {
        let ((path, dir), name) = (pick(&Vec::from_iter(&self.directories)), format!("e{}", model().tick()));
        Place { dir: *dir, path: format!("{path}/{name}"), name }
    }

    async fn make_directory(&mut self) -> Result<(), Outcome> {
        let path = match self.directories.len() {
            _ if one_in(4) => format!("{TOP}/{SHARED}"),
            0 => format!("{TOP}/e{}", model().tick()),
            _ => self.new_place().path,
        };
        let made = attempt(&format!("mkdir -p {path}"), self.fs.make_dirs(&USER, &path, 0o755)).await?;
        self.directories.insert(path, made.ino);
        Ok(())
    }

    async fn create(&mut self) -> Result<(), Outcome> {
        let place = self.new_place();
        let number = model().new_file();
        let create = self.fs.create_open(&USER, place.dir, place.name.as_bytes(), 0o644.into(), true);
        let what = format!("create {} as file {number}", place.path);
        let ino = change(&what, &[Change::Name(place.path.clone(), Some(number))], create).await?.attr.ino;
        self.modify_and_close(File { place, ino, number }).await
    }

    async fn remove(&mut self) -> Result<(), Outcome> {
        let Place { dir, name, path } = self.take_file().place;
        change(&format!("remove {path}"), &[Change::Name(path, None)], self.fs.unlink(&USER, dir, name.as_bytes()))
            .await
    }

    async fn rename(&mut self) -> Result<(), Outcome> {
        let (file, to) = (self.take_file(), if one_in(2) { self.take_file().place } else { self.new_place() });
        let from = &file.place;
        let changes = [Change::Name(from.path.clone(), None), Change::Name(to.path.clone(), Some(file.number))];
        let rename =
            self.fs.rename(&USER, (from.dir, from.name.as_bytes()), (to.dir, to.name.as_bytes()), RenameHow::Replace);
        change(&format!("rename {} to {}", from.path, to.path), &changes, rename).await?;
        self.files.push(File { place: to, ..file });
        Ok(())
    }

    async fn open_and_modify(&mut self) -> Result<(), Outcome> {
        let file = self.take_file();
        attempt(&format!("open file {} ({})", file.number, file.ino), self.fs.open(&USER, file.ino, true, true))
            .await?;
        self.modify_and_close(file).await
    }

    async fn modify_and_close(&mut self, file: File) -> Result<(), Outcome> {
        let (name, mut is_known) = (format!("file {} ({})", file.number, file.ino), true);
        while is_known {
            is_known = Box::pin(self.modify(&file, &name)).await != Err(Outcome::Unknown);
            if one_in(4) {
                think().await;
            }
            if one_in(2) {
                break;
            }
        }
        let window = model().open_window();
        if one_in(self.plan.syncs_one_in) && store(&format!("fsync {name}"), self.fs.fsync(file.ino)).await.is_ok() {
            model().sync(window, Some(file.number));
        }
        let closed = store(&format!("close {name}"), self.fs.close(file.ino)).await;
        let released = store(&format!("release {name}"), self.fs.release(file.ino)).await;
        self.files.extend(is_known.then_some(file));
        closed.and(released)
    }

    async fn modify(&self, file: &File, name: &str) -> Result<(), Outcome> {
        let (fs, ino, old) = (self.fs, file.ino, model().contents(file.number));
        let becomes = |bytes: Vec<u8>| [Change::Contents(file.number, bytes.into())];
        let len = 1 + below(if one_in(20) { REQUEST_BYTES } else { pick(&[100, 4096, 40_000, 200_000]) });
        let at = pick(&[0, old.len(), below(old.len()), below(old.len() + 50_000) & !4095]);
        let writer = Writer { author: Some(Author::new(USER.uid, 1)), ..ino.into() };
        match below(12) {
            kind if kind == 0 || old.len() > FILE_MAX_BYTES => {
                let truncate = fs.truncate(&USER, ino, SetAttr { size: Some(at as u64), ..SetAttr::default() });
                let new = overwritten(&old[..at.min(old.len())], at, &[]);
                change(&format!("truncate {name} to {at}"), &becomes(new), truncate).await.map(drop)
            }
            1 if at < old.len() => {
                let new = overwritten(&old, at, &vec![0; len.min(old.len() - at)]);
                change(
                    &format!("punch {len} at {at} of {name}"),
                    &becomes(new),
                    fs.punch(ino, ByteRange::new(at as u64, len as u64)),
                )
                .await
            }
            2 if !self.files.is_empty() => self.copy_into(file, name, at).await,
            3..5 => {
                let data = data(len);
                let changes = becomes(overwritten(&old, old.len(), &data));
                let end = change(&format!("append {len} to {name}"), &changes, fs.append(writer, data)).await?;
                assert_eq!(end, old.len() as u64, "{name} has the wrong end");
                Ok(())
            }
            _ => {
                let data = data(len);
                let changes = becomes(overwritten(&old, at, &data));
                change(&format!("write {len} at {at} of {name}"), &changes, fs.write(writer, at as u64, data)).await
            }
        }
    }

    /// Does what `copy_file_range` does.
    async fn copy_into(&self, file: &File, name: &str, at: usize) -> Result<(), Outcome> {
        let (fs, source) = (self.fs, pick(&self.files));
        let data = model().contents(source.number);
        let data = data.slice(..data.len().min(REQUEST_BYTES));
        if data.is_empty() {
            return Ok(());
        }
        let new = overwritten(&model().contents(file.number), at, &data);
        let has_begun = std::cell::Cell::new(false);
        let copy = async {
            let mut done = 0;
            while done < data.len() {
                let (rest, to) = (ByteRange::between(done as u64, data.len() as u64), (at + done) as u64);
                match fs.share_range(source.ino, rest, (file.ino, to), false).await {
                    Ok(0) => panic!("file {} ends at {done}", source.number),
                    Ok(bytes) => done += bytes as usize,
                    Err(ClientError::Posix(Errno::CrossDevice)) => {
                        return fs.write(file.ino, to, data.slice(done..)).await;
                    }
                    Err(error) => return Err(error),
                }
                has_begun.set(true);
            }
            Ok(())
        };
        let changes = [Change::Contents(file.number, new.into())];
        model().begin(&changes);
        let result = attempt(&format!("copy file {} to {at} of {name}", source.number), copy).await;
        let result = result.map_err(|outcome| if has_begun.get() { Outcome::Unknown } else { outcome });
        model().end(&changes, result.err().unwrap_or(Outcome::Done));
        result
    }
}
