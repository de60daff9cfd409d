//! Random operations on one mount and on two alternating mounts, compared with an in-memory model. Each snapshot is
//! compared with a copy of the model.
//!
//! `FOREBAY_SEED=N` replays a failure.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use forebay_tests::demo::dataset::Numbers;
use forebay_tests::{ClusterSettings, Mounted};

const FILE_MAX: u64 = 1 << 20;
const WRITE_MAX: u64 = 96 << 10;
const STEPS: u32 = 1500;
const NAMES: u64 = 6;
/// One step in this many takes a snapshot.
const STEPS_PER_SNAPSHOT: u64 = 200;
const SNAPSHOTS_KEPT: usize = 5;

/// The contents of each file, by name.
type Model = BTreeMap<String, Vec<u8>>;

struct Run<'a> {
    at: &'a Mounted,
    numbers: Numbers,
    model: Model,
    /// Each snapshot's name, and the model when it was taken.
    snapshots: Vec<(String, Model)>,
    /// Open files, by the mount they were opened on and their name.
    open: BTreeMap<(usize, String), File>,
    /// The test directory on each mount.
    dirs: &'a [PathBuf],
    /// The mount that runs the current step.
    turn: usize,
    log: Vec<String>,
}

impl Run<'_> {
    fn below(&mut self, limit: u64) -> u64 {
        self.numbers.draw() % limit.max(1)
    }

    fn name(&mut self) -> String {
        format!("f{}", self.below(NAMES))
    }

    fn dir(&self) -> &Path {
        &self.dirs[self.turn]
    }

    fn note(&mut self, what: String) {
        self.log.push(format!("{} {what}", self.turn));
    }

    fn file(&mut self, name: &str) -> &File {
        let path = self.dir().join(name);
        self.open.entry((self.turn, name.to_owned())).or_insert_with(|| {
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path).expect("opens")
        })
    }

    fn step(&mut self) {
        let name = self.name();
        self.turn = self.below(self.dirs.len() as u64) as usize;
        if self.below(STEPS_PER_SNAPSHOT) == 0 {
            return self.snapshot();
        }
        match self.below(100) {
            0..35 => self.write(&name),
            35..60 => self.read(&name),
            60..68 => self.truncate(&name),
            68..76 => self.append(&name),
            76..84 => {
                self.note(format!("fsync {name}"));
                self.file(&name).sync_all().expect("fsync");
                self.model.entry(name).or_default();
            }
            84..92 => {
                self.note(format!("close {name}"));
                self.open.remove(&(self.turn, name));
            }
            92..96 => self.rename(&name),
            _ => self.remove(&name),
        }
    }

    fn write(&mut self, name: &str) {
        let (at, length) = (self.below(FILE_MAX), 1 + self.below(WRITE_MAX));
        let fill = self.numbers.draw().to_le_bytes();
        let bytes: Vec<u8> =
            fill.iter().cycle().zip(0u64..).map(|(b, i)| b ^ (i >> 3) as u8).take(length as usize).collect();
        self.note(format!("write {name} {at}+{length}"));
        self.file(name).write_all_at(&bytes, at).expect("write");
        let whole = self.model.entry(name.to_owned()).or_default();
        whole.resize(whole.len().max((at + length) as usize), 0);
        whole[at as usize..(at + length) as usize].copy_from_slice(&bytes);
    }

    fn read(&mut self, name: &str) {
        let (at, length) = (self.below(FILE_MAX), 1 + self.below(WRITE_MAX));
        self.note(format!("read {name} {at}+{length}"));
        let mut got = vec![0xee; length as usize];
        let file = self.file(name);
        let mut n = 0;
        while n < got.len() {
            match file.read_at(&mut got[n..], at + n as u64).expect("read") {
                0 => break,
                more => n += more,
            }
        }
        let whole = self.model.entry(name.to_owned()).or_default();
        let want =
            whole.get((at as usize).min(whole.len())..((at + length) as usize).min(whole.len())).unwrap_or_default();
        assert!(
            got[..n] == *want,
            "read {name} {at}+{length}: {n} bytes, {} wanted, first difference at {:?}",
            want.len(),
            difference(&got[..n], want)
        );
    }

    fn truncate(&mut self, name: &str) {
        let size = self.below(FILE_MAX);
        self.note(format!("truncate {name} {size}"));
        self.file(name).set_len(size).expect("truncate");
        self.model.entry(name.to_owned()).or_default().resize(size as usize, 0);
    }

    fn append(&mut self, name: &str) {
        let bytes = vec![self.numbers.draw() as u8; 1 + self.below(WRITE_MAX / 4) as usize];
        let whole = self.model.entry(name.to_owned()).or_default();
        if whole.len() as u64 > FILE_MAX {
            return;
        }
        whole.extend_from_slice(&bytes);
        self.note(format!("append {name} {}", bytes.len()));
        let mut file = OpenOptions::new().append(true).create(true).open(self.dir().join(name)).expect("opens");
        std::io::Write::write_all(&mut file, &bytes).expect("append");
    }

    fn rename(&mut self, from: &str) {
        let to = self.name();
        if !self.model.contains_key(from) || from == to {
            return;
        }
        self.note(format!("rename {from} {to}"));
        fs::rename(self.dir().join(from), self.dir().join(&to)).expect("rename");
        // Descriptors follow the file, not the name.
        for mount in 0..self.dirs.len() {
            self.open.remove(&(mount, to.clone()));
            if let Some(file) = self.open.remove(&(mount, from.to_owned())) {
                self.open.insert((mount, to.clone()), file);
            }
        }
        let whole = self.model.remove(from).expect("looked up");
        self.model.insert(to, whole);
    }

    fn remove(&mut self, name: &str) {
        if self.model.remove(name).is_some() {
            self.note(format!("remove {name}"));
            self.open.retain(|(_, open), _| open != name);
            fs::remove_file(self.dir().join(name)).expect("remove");
        }
    }

    /// Takes a snapshot while files are open and unsynced. If there are too many, deletes any one.
    fn snapshot(&mut self) {
        let name = format!("s{}", self.numbers.draw());
        self.change_snapshot("create", &name);
        self.snapshots.push((name, self.model.clone()));
        self.compare_snapshot(self.snapshots.len() - 1, self.turn);
        if self.snapshots.len() > SNAPSHOTS_KEPT {
            let which = self.below(self.snapshots.len() as u64) as usize;
            let (name, _) = self.snapshots.remove(which);
            self.change_snapshot("delete", &name);
        }
    }

    fn change_snapshot(&mut self, verb: &str, name: &str) {
        self.note(format!("{verb} snapshot {name}"));
        self.at.cluster.ask(&["fs", "snapshot", verb, self.at.cluster.filesystem(), name]).expect(verb);
    }

    fn compare_snapshot(&self, which: usize, node: usize) {
        let (name, model) = &self.snapshots[which];
        let dir = self.at.path(node, &format!(".snapshots/{name}/alice/model")).unwrap();
        Self::compare_with(model, &dir, &format!("in snapshot {name} on node {node}"));
    }

    /// Compares all files with the model, as another node or a later mount sees them.
    fn compare(&self, dir: &Path, whose: &str) {
        Self::compare_with(&self.model, dir, whose);
    }

    fn compare_with(model: &Model, dir: &Path, whose: &str) {
        let mut names: Vec<String> =
            fs::read_dir(dir).expect("list").map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        assert_eq!(names, model.keys().cloned().collect::<Vec<_>>(), "names {whose}");
        for (name, want) in model {
            let got = fs::read(dir.join(name)).unwrap_or_else(|error| panic!("read {name} {whose}: {error}"));
            assert!(
                got == *want,
                "{name} {whose}: {} bytes, {} wanted, first difference at {:?}",
                got.len(),
                want.len(),
                difference(&got, want)
            );
        }
    }
}

fn difference(got: &[u8], want: &[u8]) -> Option<usize> {
    got.iter().zip(want).position(|(a, b)| a != b)
}

pub(crate) fn seed() -> u64 {
    let drawn = || std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let seed = std::env::var("FOREBAY_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or_else(drawn);
    println!("FOREBAY_SEED={seed}");
    seed
}

/// Runs each step on one of `mounts` mounts, and periodically compares both nodes' views with the model.
fn play(mounts: usize) {
    let seed = seed();
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    at.run(0, "mkdir model && chmod 777 model").unwrap();
    let dirs: Vec<PathBuf> = (0..2).map(|node| at.path(node, "alice/model").unwrap()).collect();
    let log = std::cell::RefCell::new(Vec::<String>::new());
    let _on_failure = std::mem::DropGuard::new((), |()| {
        if std::thread::panicking() {
            let log = log.borrow();
            let last = &log[log.len().saturating_sub(30)..];
            eprintln!("FOREBAY_SEED={seed} replays this; step {}, the last:\n{}", log.len(), last.join("\n"));
        }
    });
    let (model, open) = (BTreeMap::new(), BTreeMap::new());
    let (numbers, snapshots) = (Numbers(seed), Vec::new());
    let mut run = Run { at: &at, numbers, model, snapshots, open, dirs: &dirs[..mounts], turn: 0, log: Vec::new() };
    for step in 1..=STEPS {
        run.step();
        log.borrow_mut().append(&mut run.log);
        if step % 250 == 0 {
            run.compare(&dirs[0], "on the first node");
            run.open.clear();
            run.compare(&dirs[1], "on the second node");
        }
    }
    run.open.clear();
    at.remount(0).unwrap();
    run.compare(&at.path(0, "alice/model").unwrap(), "after a remount");
    for which in 0..run.snapshots.len() {
        run.compare_snapshot(which, 0);
    }
}

#[test]
fn random_operations_on_one_node_match_the_model() {
    play(1);
}

#[test]
fn random_operations_on_two_nodes_match_the_model() {
    play(2);
}

/// Fewer steps than the other tests, because each change of node revokes the other node's lease on the file.
const MAPPED_STEPS: u32 = 250;
/// Writes, reads, truncates and syncs one file on two mounts, by system calls and through mappings that persist while
/// the file changes. Each read is compared with the latest write. The arguments are the seed, the number of steps and
/// both paths.
const MAPPED: &str = r#"
import mmap, os, random, sys
seed, steps, paths = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
draw, most, page = random.Random(seed), 400_000, 4096
files = [os.open(path, os.O_CREAT | os.O_RDWR, 0o644) for path in paths]
model, maps, said, fills = bytearray(), [None, None], [], []
def part(limit):
    at = draw.randrange(limit); return at, min(limit, at + 1 + draw.randrange(60_000))
def check(got, at, end, how):
    want = bytes(model[at:end])
    if got != want:
        differ = [n for n, (a, b) in enumerate(zip(got, want)) if a != b] or [min(len(got), len(want))]
        first = at + differ[0]
        there, here = got[differ[0]:differ[0] + 16], lambda start, fill: (fill * 2)[(first - start) % 16:][:16]
        whose = [step for step, start, fill in fills if here(start, fill) == there]
        print("\n".join(said[-25:])); sys.exit("%s %d..%d of %d: %d bytes, %d wanted, differ from %d to %d: %s, written in steps %s" % (how, at, end, len(model), len(got), len(want), first, at + differ[-1], there.hex(), whose))
def resize(size):
    del model[size:]; model.extend(bytes(size - len(model)))
for step in range(steps):
    m, what = draw.randrange(2), draw.choice("write write read read resize sync map unmap mapread mapread mapread mapwrite mapwrite append".split())
    # A page fault uses the kernel's cached size without revalidating it, so stat first.
    size = os.fstat(files[m]).st_size
    if size != len(model): print("\n".join(said[-25:])); sys.exit("size on %d: %d, %d wanted" % (m, size, len(model)))
    mapped = min(len(maps[m]), size) if maps[m] else 0
    at, end = part(mapped if what.startswith("map") and mapped else most)
    said.append("%d: on %d %s %d..%d (%d long, %d mapped)" % (step, m, what, at, end, len(model), mapped))
    fill = bytes(draw.randrange(256) for _ in range(16)) * ((end - at) // 16 + 1)
    fills.append((step, len(model) if what == "append" else at, fill[:16]))
    if what == "write":
        assert os.pwrite(files[m], fill[:end - at], at) == end - at
        resize(max(len(model), end)); model[at:end] = fill[:end - at]
    elif what == "append":
        end = min(end, at + 5000)
        with open(paths[m], "ab", buffering=0) as f: f.write(fill[:end - at])
        model += fill[:end - at]
        if len(model) > 2 * most: os.truncate(paths[m], most); resize(most)
    elif what == "read":
        check(os.pread(files[m], end - at, at), at, end, "read on %d" % m)
    elif what == "resize":
        os.ftruncate(files[m], at); resize(at)
    elif what == "sync":
        os.fsync(files[m])
    elif what == "map" and model:
        if maps[m]: maps[m].close()
        maps[m] = mmap.mmap(files[m], len(model))
    elif what == "unmap" and maps[m]:
        maps[m].close(); maps[m] = None
    elif what == "mapread" and mapped:
        check(maps[m][at:end], at, end, "mapping on %d" % m)
    elif what == "mapwrite" and mapped:
        maps[m][at:end] = fill[:end - at]; maps[m].flush(at // page * page, end - at // page * page)
        model[at:end] = fill[:end - at]
for m in (0, 1): check(os.pread(files[m], 4 * most, 0), 0, len(model), "the whole on %d" % m)
print("agreed")
"#;

#[test]
fn mmap_and_truncate_on_two_nodes_match_the_model() {
    let seed = seed();
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    at.run(0, "touch mapped && chmod 666 mapped").unwrap();
    let paths = [0, 1].map(|node| at.path(node, "alice/mapped").unwrap());
    let mut python = std::process::Command::new("python3");
    python.args(["-c", MAPPED, &seed.to_string(), &MAPPED_STEPS.to_string()]).args(paths);
    let said = python.output().unwrap();
    let (out, errors) = (String::from_utf8_lossy(&said.stdout), String::from_utf8_lossy(&said.stderr));
    assert!(
        said.status.success() && out == "agreed\n",
        "FOREBAY_SEED={seed} replays this: {:?}\n{out}{errors}",
        said.status
    );
}
