//! A client is killed, and its journal is recovered.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use forebay_client::{ClientOptions, Cluster, Filesystem, Loss, Recovery};
use forebay_direct::Journal;
use forebay_net::Role;
use forebay_simulated_os::{Machine, Process};
use forebay_testbed::directories::{directory, leader, make, names, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed, until};
use forebay_types::{Cred, DriveId, FileLock, InodeId, LockKind, LockMode};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::meta::{NewNode, RenameHow, SetAttr};
use tokio::time::{Instant, sleep};

const ROOT: &Cred = &Cred::ROOT;
const USER: &Cred = &Cred { uid: 7, gid: 7, groups: Vec::new() };
const ONE_SHARD: Plan = Plan { shards: 1, ..Plan::THREE };

fn connector(world: &Testbed) -> impl FnOnce() -> Cluster + Send + use<> {
    let (hosts, key) = (world.addresses().to_vec(), world.key().clone());
    move || Cluster::new(hosts, key, Role::Client, "node", ClientOptions { delegate: true, ..ClientOptions::default() })
}

/// A client in a process of its own.
pub struct Client {
    process: Process,
    journal: Journal,
    /// The steps that its program has counted, and one more when that has ended.
    steps: Arc<AtomicUsize>,
}

impl Client {
    pub fn start(world: &Testbed, program: impl AsyncFnOnce(&Filesystem, &AtomicUsize) + Send + 'static) -> Self {
        let (journal, steps) = (Journal::create(64 << 20, 0).unwrap(), Arc::<AtomicUsize>::default());
        let (connect, kept, counted) = (connector(world), journal.clone(), steps.clone());
        let process = Machine(0).spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
                let fs = Filesystem::mount(&connect(), FILESYSTEM, "node").await.unwrap();
                fs.reopen_ended_sessions("node").await.unwrap();
                fs.keep_journal(kept);
                program(&fs, &counted).await;
                counted.fetch_add(1, SeqCst);
                std::future::pending::<()>().await;
            });
        });
        Self { process, journal, steps }
    }

    pub async fn kill_after(self, steps: usize, delay: Duration) -> Self {
        while self.steps.load(SeqCst) < steps {
            // The processes share nothing but the counter.
            sleep(Duration::from_millis(1)).await;
        }
        // This chooses the instant of the kill, more finely than the runtime's timers.
        std::thread::sleep(delay);
        self.process.kill();
        self
    }

    pub async fn recover(&self, world: &Testbed) -> Vec<Loss> {
        let recovery = Recovery::open(&connector(world)(), self.journal.file()).unwrap().unwrap();
        let losses = Arc::<Mutex<Vec<Loss>>>::default();
        let reported = losses.clone();
        recovery.filesystem().on_loss(move |loss| reported.lock().unwrap().push(loss));
        recovery.store().await.unwrap();
        recovery.filesystem().abandon().await;
        losses.lock().unwrap().clone()
    }
}

#[derive(Clone, Copy)]
enum Step {
    Create(&'static str),
    Write(&'static str, usize, usize),
    Truncate(&'static str, usize),
    Close(&'static str),
    Rename(&'static str, &'static str),
    Remove(&'static str),
    Sync(&'static str),
    SyncNames,
}
use Step::*;

#[rustfmt::skip]
const STEPS: &[Step] = &[
    Create("a"), Write("a", 0, 100), Close("a"), Create("b"), Write("b", 0, 50_000), Close("b"), Rename("a", "c"),
    Create("a"), Write("a", 0, 90_000), Write("a", 1000, 10), Write("a", 500, 5000), SyncNames, Truncate("a", 30_000),
    Write("a", 60_000, 100), Rename("b", "c"), Sync("a"), Write("a", 20_000, 70_000), Truncate("a", 40_000), Create("b"),
    Write("b", 0, 20_000), Close("b"), Remove("b"), Create("b"), SyncNames, Write("b", 0, 7), Write("a", 0, 1), Close("a"),
];

type Files = BTreeMap<String, Vec<u8>>;

async fn take_steps(fs: &Filesystem, dir: InodeId, done: &AtomicUsize) {
    let find = async |name: &str| fs.lookup(ROOT, dir, name.as_bytes()).await.unwrap().ino;
    for (seed, step) in (0..).zip(STEPS).skip(done.load(SeqCst)) {
        let request = fs.begin_request(seed.into());
        let call = async {
            match *step {
                Create(name) => fs.create_open(ROOT, dir, name.as_bytes(), 0o644.into(), true).await.map(drop),
                Write(name, at, len) => fs.write(find(name).await, at as u64, pattern(len, seed)).await,
                Truncate(name, size) => {
                    let set = SetAttr { size: Some(size as u64), ..SetAttr::default() };
                    fs.truncate(ROOT, find(name).await, set).await.map(drop)
                }
                Close(name) => fs.release(find(name).await).await,
                Rename(from, to) => {
                    fs.rename(ROOT, (dir, from.as_bytes()), (dir, to.as_bytes()), RenameHow::Replace).await
                }
                Remove(name) => fs.unlink(ROOT, dir, name.as_bytes()).await,
                Sync(name) => fs.fsync(find(name).await).await,
                SyncNames => fs.sync_names().await,
            }
        };
        request.run(call).await.unwrap();
        // The reply has not been delivered yet.
        sleep(Duration::from_millis(1)).await;
        done.fetch_add(1, SeqCst);
        drop(request);
        // A kill comes only while the client waits.
        sleep(Duration::from_millis(1)).await;
    }
}

fn files_after(steps: usize) -> Files {
    let mut files = Files::new();
    for (seed, step) in (0..).zip(STEPS).take(steps) {
        match *step {
            Create(name) => drop(files.insert(name.into(), Vec::new())),
            Write(name, at, len) => {
                let file = files.get_mut(name).unwrap();
                file.resize(file.len().max(at + len), 0);
                file[at..at + len].copy_from_slice(&pattern(len, seed));
            }
            Truncate(name, size) => files.get_mut(name).unwrap().resize(size, 0),
            Rename(from, to) => drop(files.remove(from).and_then(|file| files.insert(to.into(), file))),
            Remove(name) => drop(files.remove(name)),
            Close(_) | Sync(_) | SyncNames => {}
        }
    }
    files
}

async fn files_in(fs: &Filesystem, dir: InodeId) -> Files {
    let mut files = Files::new();
    for name in names(fs, dir).await {
        files.insert(name.clone(), read(fs, dir, &name).await.into());
    }
    files
}

/// Another node reads from the instant of the kill on, and must never see less than was acknowledged.
async fn kill_and_compare(world: &mut Testbed, (steps, delay_us): (usize, u64), fails_over: bool) {
    let other = world.mount("other").await;
    let dir = directory(&other, format!("{steps}-{delay_us}").as_bytes()).await;
    let (host, _) = leader(&other, dir.shard()).await;
    let client = Client::start(world, async move |fs, done| take_steps(fs, dir, done).await);
    let client = client.kill_after(steps, Duration::from_micros(delay_us)).await;
    if fails_over {
        world.kill(host);
        world.restart(host).await;
    }
    let (done, began) = (client.steps.load(SeqCst), Instant::now());
    let (found, losses) = tokio::join!(files_in(&other, dir), client.recover(world));
    let sizes = Vec::from_iter(found.iter().map(|(name, file)| (name, file.len())));
    assert!(found == files_after(done) || found == files_after(done + 1), "{sizes:?} after {done} steps; {losses:?}");
    assert!(losses.is_empty(), "{losses:?} after {done} steps");
    assert!(fails_over || began.elapsed() < Duration::from_secs(3), "no lease has to expire");
    other.unmount().await.unwrap();
}

#[test]
fn a_kill_after_or_within_any_step_loses_nothing() {
    crate::simulate(async || {
        let mut world = Testbed::start(ONE_SHARD).await;
        for steps in 1..=STEPS.len() {
            let waits = matches!(STEPS.get(steps), Some(Truncate(..) | Rename(..) | Sync(_) | SyncNames | Close(_)));
            for delay_us in (0..=if waits { 8000 } else { 0 }).step_by(400) {
                kill_and_compare(&mut world, (steps, delay_us), false).await;
            }
        }
    });
}

/// A successor repeats the step that was in flight unless it has run, and takes the remaining ones.
async fn kill_and_continue(world: &mut Testbed, (steps, delay_us): (usize, u64), fails_over: bool) {
    let other = world.mount("other").await;
    let dir = directory(&other, format!("{steps}-{delay_us}-{fails_over}").as_bytes()).await;
    let (host, _) = leader(&other, dir.shard()).await;
    let client = Client::start(world, async move |fs, done| take_steps(fs, dir, done).await);
    let client = client.kill_after(steps, Duration::from_micros(delay_us)).await;
    if fails_over {
        world.kill(host);
        world.restart(host).await;
    }
    let recovery = Recovery::open(&connector(world)(), client.journal.file()).unwrap().unwrap();
    recovery.store().await.unwrap();
    let mut done = client.steps.load(SeqCst).min(STEPS.len());
    done += usize::from(recovery.completed_requests().await.unwrap().contains_key(&(done as u64)));
    assert!(files_in(&other, dir).await == files_after(done), "after {done} steps and {delay_us} µs");

    let mut open = BTreeMap::new();
    for name in ["a", "b"] {
        let last = STEPS[..done].iter().rfind(|step| matches!(step, Create(it) | Close(it) if *it == name));
        if let Some(Create(_)) = last {
            open.insert(other.lookup(ROOT, dir, name.as_bytes()).await.unwrap().ino, true);
        }
    }
    let (_suspension, saved) = recovery.hand_over(open.into_iter().collect(), Vec::new()).await.unwrap();
    let successor = Filesystem::resume(&connector(world)(), &saved, Duration::ZERO);
    successor.rejoin(&saved);
    take_steps(&successor, dir, &done.into()).await;
    successor.unmount().await.unwrap();
    assert!(files_in(&other, dir).await == files_after(STEPS.len()), "after {done} steps and {delay_us} µs");
    other.unmount().await.unwrap();
}

/// Covers every third step from `first` on. All in one test would come near the limit of real time on a busy machine.
async fn continue_after_steps(first: usize) {
    let mut world = Testbed::start(ONE_SHARD).await;
    for steps in (first..STEPS.len()).step_by(3) {
        for delay_us in (0..=8000).step_by(800) {
            kill_and_continue(&mut world, (steps, delay_us), false).await;
        }
        if steps % 2 == 0 {
            kill_and_continue(&mut world, (steps, 2500), true).await;
        }
    }
}

#[test]
fn a_successor_continues_after_or_within_any_step_and_runs_each_once() {
    crate::simulate(async || continue_after_steps(1).await);
}

#[test]
fn a_successor_continues_likewise_from_the_second_step_on() {
    crate::simulate(async || continue_after_steps(2).await);
}

#[test]
fn a_successor_continues_likewise_from_the_third_step_on() {
    crate::simulate(async || continue_after_steps(3).await);
}

#[test]
fn a_kill_together_with_the_leader_loses_nothing() {
    crate::simulate(async || {
        let mut world = Testbed::start(ONE_SHARD).await;
        for steps in (3..=STEPS.len()).step_by(2) {
            kill_and_compare(&mut world, (steps, 1500), true).await;
        }
    });
}

#[test]
fn a_late_recovery_keeps_the_writes_and_locks_of_another_node() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let other = world.mount("other").await;
        let dir = directory(&other, b"dir").await;
        let written = make(&other, dir, "written", "....".into()).await;
        let locked = make(&other, dir, "locked", "....".into()).await;
        let lock = |fs: &Filesystem| {
            let (kind, mode, last) = (LockKind::Flock, LockMode::Exclusive, i64::MAX as u64);
            FileLock { session: fs.session(), kind, owner: 1, handle: 1, first: 0, last, mode, pid: 1 }
        };
        let client = Client::start(&world, async move |fs, _| {
            for ino in [written, locked] {
                fs.open(ROOT, ino, true, true).await.unwrap();
                fs.write(ino, 0, "dead".into()).await.unwrap();
            }
            fs.lock(locked, lock(fs), true).await.unwrap();
            make(fs, dir, "new", "kept".into()).await;
        });
        let client = client.kill_after(1, Duration::ZERO).await;
        for ino in [written, locked] {
            other.open(ROOT, ino, true, true).await.unwrap();
        }
        other.lock(locked, lock(&other), true).await.unwrap();
        other.write(written, 2, "ON".into()).await.unwrap();
        assert_eq!(names(&other, dir).await.len(), 2);

        let mut lost = Vec::from_iter(client.recover(&world).await.iter().map(|loss| loss.ino.unwrap()));
        lost.sort();
        assert_eq!(lost, [written, locked]);
        let wanted = [("written", "deON"), ("locked", "...."), ("new", "kept")];
        assert_eq!(files_in(&other, dir).await, Files::from(wanted.map(|(name, text)| (name.into(), text.into()))));
    });
}

#[test]
fn a_late_recovery_merges_mapped_stores_to_alternate_bytes() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let other = world.mount("other").await;
        let dir = directory(&other, b"dir").await;
        let ino = make(&other, dir, "mapped", "....".repeat(1024).into()).await;
        let pages = |before: &str, after: &str| (before.repeat(1024).into(), after.repeat(1024).into());
        let client = Client::start(&world, async move |fs, _| {
            fs.open(ROOT, ino, true, true).await.unwrap();
            // This takes the lease. Each later record replaces the one before.
            fs.write(ino, 0, "a".into()).await.unwrap();
            for (before, after) in [("....", "a..."), ("a...", "a.a.")] {
                fs.write_pages(ino, 0, pages(before, after), std::future::pending()).await.unwrap();
            }
        });
        let client = client.kill_after(1, Duration::ZERO).await;
        other.open(ROOT, ino, true, true).await.unwrap();
        other.merge_pages(ino, 0, pages("....", ".b.b"), std::future::pending()).await.unwrap();
        other.fsync(ino).await.unwrap();
        assert!(read(&other, dir, "mapped").await == ".b.b".repeat(1024), "the killed client has stored nothing");
        let losses = client.recover(&world).await;
        assert!(losses.is_empty(), "{losses:?}");
        assert!(read(&other, dir, "mapped").await == "abab".repeat(1024));
    });
}

/// The other node's flags cut one write into more extents than a commit may have, so the shard refuses it.
#[test]
fn a_refused_commit_is_stored_in_pieces() {
    crate::simulate(async || {
        let world = Testbed::start(ONE_SHARD).await;
        let other = world.mount("other").await;
        for (name, is_logged) in [("dirty", false), ("logged", true)] {
            let dir = directory(&other, name.as_bytes()).await;
            let client = Client::start(&world, async move |fs, _| {
                let ino = make(fs, dir, "table", "....".into()).await;
                fs.sync_names().await.unwrap();
                for (at, data) in [(0, pattern(100_000, 1)), (6, "late".into())] {
                    fs.open(ROOT, ino, true, true).await.unwrap();
                    fs.write(ino, at, data).await.unwrap();
                    if is_logged {
                        fs.release(ino).await.unwrap();
                        until_logged(fs).await;
                    }
                }
            });
            let client = client.kill_after(1, Duration::ZERO).await;
            let mut wanted = Vec::from(pattern(100_000, 1));
            wanted[6..10].copy_from_slice(b"late");
            let ino = other.lookup(ROOT, dir, b"table").await.unwrap().ino;
            other.open(ROOT, ino, true, true).await.unwrap();
            for at in (5..wanted.len()).step_by(10) {
                wanted[at] = !wanted[at];
                other.write(ino, at as u64, vec![wanted[at]].into()).await.unwrap();
            }
            other.fsync(ino).await.unwrap();
            client.recover(&world).await;
            assert!(read(&other, dir, "table").await == wanted, "{name}");
        }
    });
}

/// Waits until the data of all closed files is in the operation log.
async fn until_logged(fs: &Filesystem) {
    while fs.dirty_bytes() > 0 {
        // Nothing announces the end of a write-back after close.
        sleep(Duration::from_millis(1)).await;
    }
    assert!(fs.operations_not_sent() > 0);
}

/// Creates a file as the shell's `>` or `>>` does.
async fn redirect(fs: &Filesystem, cred: &Cred, (dir, name, mode): (InodeId, &str, u16), how: &str, data: &str) {
    let ino = fs.create_open(cred, dir, name.as_bytes(), mode.into(), false).await.unwrap().attr.ino;
    let data = Vec::from(data).into();
    if how == ">>" { fs.append(ino, data).await.map(drop) } else { fs.write(ino, 0, data).await }.unwrap();
    fs.release(ino).await.unwrap();
}

/// The files of a directory, without the numbers in their names.
async fn texts_in(fs: &Filesystem, dir: InodeId) -> Vec<String> {
    let text = |(name, data): (String, Vec<u8>)| {
        format!("{} {}", name.trim_end_matches(char::is_numeric), String::from_utf8_lossy(&data))
    };
    files_in(fs, dir).await.into_iter().map(text).collect()
}

/// Makes a directory with a file, and a symlink beside it.
async fn make_tree(fs: &Filesystem, dir: InodeId, name: &str) {
    let tree = fs.mkdir(USER, dir, name.as_bytes(), 0o755).await.unwrap().ino;
    redirect(fs, USER, (tree, "leaf", 0o644), ">", name).await;
    let link = NewNode::Symlink(Vec::from(name).into());
    fs.create(USER, dir, format!("{name}-link").as_bytes(), link, 0o777, true).await.unwrap();
}

/// Checks and removes what [`make_tree`] has made, under these names.
async fn take_tree(fs: &Filesystem, dir: InodeId, name: &str, [tree, link]: [&str; 2]) {
    let find = async |name: &str| fs.lookup(ROOT, dir, name.as_bytes()).await.unwrap().ino;
    assert_eq!(fs.readlink(ROOT, find(link).await).await.unwrap(), name);
    assert_eq!(read(fs, find(tree).await, "leaf").await, name);
    fs.unlink(ROOT, find(tree).await, b"leaf").await.unwrap();
    fs.rmdir(ROOT, dir, tree.as_bytes()).await.unwrap();
    fs.unlink(ROOT, dir, link.as_bytes()).await.unwrap();
}

#[test]
fn new_files_keep_their_data_if_another_node_takes_their_names_or_directories() {
    crate::simulate(async || {
        let mut world = Testbed::start(Plan { shards: 4, split_above: 32, ..Plan::THREE }).await;
        let other = world.mount("other").await;
        let (shared, removed) = (directory(&other, b"shared").await, directory(&other, b"removed").await);
        let split = directory(&other, b"split").await;
        let client = Client::start(&world, async move |fs, _| {
            for dir in [shared, removed, split] {
                redirect(fs, USER, (dir, "first", 0o644), ">>", "delegated").await;
                fs.unlink(USER, dir, b"first").await.unwrap();
            }
            fs.sync_names().await.unwrap();
            for (name, how) in [("log", ">>"), ("denied", ">>"), ("plain", ">"), ("tmp", ">"), ("scratch", ">")] {
                redirect(fs, USER, (shared, name, 0o644), how, "a").await;
            }
            fs.rename(USER, (shared, b"tmp"), (shared, b"result"), RenameHow::Replace).await.unwrap();
            fs.unlink(USER, shared, b"scratch").await.unwrap();
            redirect(fs, USER, (shared, "moved", 0o644), ">", "a").await;
            fs.rename(USER, (shared, b"moved"), (shared, b"taken"), RenameHow::Replace).await.unwrap();
            redirect(fs, USER, (removed, "draft", 0o644), ">", "copy").await;
            fs.rename(USER, (removed, b"draft"), (removed, b"only"), RenameHow::Replace).await.unwrap();
            make_tree(fs, removed, "tree").await;
            fs.mkdir(USER, removed, b"brief", 0o755).await.unwrap();
            fs.rmdir(USER, removed, b"brief").await.unwrap();
            for n in 0..8 {
                redirect(fs, USER, (split, &format!("a{n}"), 0o644), ">", "a").await;
                make_tree(fs, split, &format!("tree{n}")).await;
            }
            // This one is still dirty at the kill.
            redirect(fs, USER, (shared, "wide", 0o644), ">>", &"a".repeat(4000)).await;
        });
        let client = client.kill_after(1, Duration::ZERO).await;
        // The new leader has not known the client's delegation.
        let (host, _) = leader(&other, split.shard()).await;
        world.kill(host);
        world.restart(host).await;
        for name in ["log", "denied", "plain", "tmp", "scratch", "taken", "wide"] {
            redirect(&other, ROOT, (shared, name, if name == "denied" { 0o644 } else { 0o666 }), ">>", "b").await;
        }
        other.rmdir(ROOT, other.root(), b"removed").await.unwrap();
        for n in 0..40 {
            make(&other, split, &format!("b{n}"), "b".into()).await;
        }
        assert!(!other.is_spread(split).await.unwrap());

        let losses = client.recover(&world).await;
        assert_eq!(losses.len(), 6, "{losses:?}");
        for loss in losses {
            let (dir, name) = loss.entry.unwrap();
            assert_eq!(Some(other.lookup(ROOT, dir, &name).await.unwrap().ino), loss.ino);
        }
        assert_eq!(other.checker().run(false, |_| {}).await.unwrap().findings, []);
        for name in (0..8).map(|n| format!("tree{n}")) {
            take_tree(&other, split, &name, [&name, &format!("{name}-link")]).await;
        }
        let wide = format!("wide b{}", "a".repeat(4000));
        let kept = ["denied b", "denied.conflict- a", "log ba", "plain b", "plain.conflict- a", "result a"];
        let rest = ["scratch b", "taken b", "taken.conflict- a", "tmp b", wide.as_str()];
        assert_eq!(texts_in(&other, shared).await, [&kept[..], &rest].concat());
        assert_eq!(texts_in(&other, split).await, [vec!["a a"; 8], vec!["b b"; 40]].concat());
        let found = other.lookup(ROOT, other.root(), b"lost+found").await.unwrap().ino;
        let listed = names(&other, found).await;
        let aside = |prefix| listed.iter().find(|name| name.starts_with(prefix)).unwrap().as_str();
        take_tree(&other, found, "tree", ["tree.conflict-", "tree-link.conflict-"].map(aside)).await;
        assert_eq!(texts_in(&other, found).await, ["only.conflict- copy"]);
    });
}

#[test]
fn an_append_without_a_reply_is_stored_once_although_the_hosts_restart() {
    crate::simulate(async || {
        let mut world = Testbed::start(ONE_SHARD).await;
        let other = world.mount("other").await;
        let (dir, mut killed) = (directory(&other, b"dir").await, Vec::new());
        for delay_us in (0..=6000).step_by(400) {
            let ino = make(&other, dir, &delay_us.to_string(), ".".into()).await;
            let client = Client::start(&world, async move |fs, steps| {
                fs.open(ROOT, ino, false, true).await.unwrap();
                fs.append(ino, "a".into()).await.unwrap();
                steps.fetch_add(1, SeqCst);
                fs.flush(ino).await.unwrap();
            });
            killed.push((ino, client.kill_after(1, Duration::from_micros(delay_us)).await));
        }
        for n in 0..3 {
            world.kill(n);
            world.restart(n).await;
            leader(&other, dir.shard()).await;
        }
        for (ino, client) in killed {
            other.open(ROOT, ino, true, true).await.unwrap();
            other.append(ino, "b".into()).await.unwrap();
            other.release(ino).await.unwrap();
            assert_eq!(client.recover(&world).await.len(), 0);
        }
        let texts = texts_in(&other, dir).await;
        assert!(texts.iter().all(|text| text == " .ab" || text == " .ba"), "{texts:?}");
    });
}

#[test]
fn logged_commits_are_recovered_after_all_their_slots_have_moved() {
    crate::simulate(async || {
        let world = Testbed::start(Plan { hosts: 6, ..ONE_SHARD }).await;
        let other = world.mount("other").await;
        let dir = directory(&other, b"dir").await;
        let file = |n: u32| (n.to_string(), pattern(300_000, n));
        let client = Client::start(&world, async move |fs, _| {
            for (name, content) in (0..16).map(file) {
                make(fs, dir, &name, content).await;
            }
            until_logged(fs).await;
        });
        let client = client.kill_after(1, Duration::ZERO).await;
        for drive in (1..=3).map(DriveId) {
            world.cluster("admin").administer(AdminRequest::DrainDrive { drive, drain: true }).await.unwrap();
        }
        for n in 0..3 {
            until("the drive is empty", 30 * TIMEOUT, async || world.chunks(n).await.is_empty()).await;
        }
        assert_eq!(client.recover(&world).await.len(), 0);
        assert!(files_in(&other, dir).await == (0..16).map(file).map(|(name, it)| (name, it.into())).collect());
    });
}
