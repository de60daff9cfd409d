//! Uploads of snapshots to an S3 store, and their download and extraction.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_tests::cluster::KEY;
use forebay_tests::demo::tree::{self, Tree};
use forebay_tests::logs::provoked;
use forebay_tests::node::NodeChild;
use forebay_tests::{ClusterSettings, Daemon, Mounted, User, paths, wait};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{CREDENTIALS, SECRET, SOON, fails, host_logs, s3_server, shell, succeeds, write_credentials};

const MIB: u64 = 1 << 20;
/// Where the downloaded filesystem is mounted.
const COPY: &str = "/mnt/copy";

/// Creates every kind of file and attribute.
const PROJECT: &str = "
    mkdir shared; head -c 300000 /dev/urandom >file; head -c 200000 /dev/urandom >evicted; sha256sum evicted >sums
    truncate -s 6M sparse; dd if=/dev/urandom of=sparse bs=4096 seek=1023 count=2 conv=notrunc status=none
    ln file shared/hard; ln -s file link; mkfifo pipe; mknod null c 1 3; touch empty
    chown -hR alice:alice .; chmod 755 .; chmod 644 file evicted; chmod 4750 empty
    setfattr -n user.origin -v telescope file; setfacl -m u:bob:--- file; setfacl -m d:u:bob:rw- shared
    touch -h -d '2001-02-03 04:05:06.789' link sparse
";

/// Creates a file with 1,100 extents, which is more than one request of a download carries.
const STRIDED: &str = r#"python3 -c '
import os
fd = os.open("strided", os.O_CREAT | os.O_WRONLY)
for n in range(1100): os.pwrite(fd, os.urandom(4096), n * 16384)'
"#;

/// Prints the number of runs of data in the file `strided`.
const COUNT_RUNS: &str = r#"python3 -c '
import os
fd, at, runs = os.open("strided", os.O_RDONLY), 0, 0
while at < os.fstat(fd).st_size: at, runs = os.lseek(fd, os.lseek(fd, at, os.SEEK_DATA), os.SEEK_HOLE), runs + 1
print(runs)'
"#;

/// A cluster whose tier `cold` is a bucket of an S3 server on the client's node.
struct Site {
    store: Daemon,
    /// The flags that reach the store.
    flags: String,
    at: Mounted,
}

impl Site {
    /// Starts everything, and runs `script` in the new directory `/data`.
    fn start(script: &str) -> Self {
        let (code, log) = ("2+1".to_owned(), "info,forebay_mover=debug".to_owned());
        let settings = ClusterSettings { code, hosts: 3, shards: 2, log, ..ClusterSettings::default() };
        let at = Mounted::start(1, &settings).unwrap();
        at.cold_folder("cold").unwrap();
        let store = s3_server(at.client(0), "tester", 9000, &[]);
        write_credentials(&at, &format!("access_key=tester\nsecret_key={SECRET}\n"));
        let flags = format!("--endpoint http://{}:9000 --credentials {CREDENTIALS}", at.client(0).address());
        succeeds(&at, &format!("fs tier attach demo cold s3://cold {flags}"));
        let site = Self { store, flags, at };
        site.shell("/mnt/forebay", &format!("mkdir data; cd data\n{script}\nsync -f ."));
        site
    }

    fn shell(&self, directory: &str, script: &str) -> String {
        shell(self.at.client(0), &format!("cd {directory}\n{script}"))
    }

    /// Runs a command that takes the store's flags.
    fn on_store(&self, words: &str) -> Value {
        succeeds(&self.at, &format!("{words} {}", self.flags))
    }

    fn spawn(&self, words: &str, log: &str) -> NodeChild {
        let node = self.at.client(0);
        self.at.cluster.forebay(node).unwrap().arg("--json").args(words.split(' ')).spawn(&node.log_path(log)).unwrap()
    }

    /// Waits for a spawned command, and returns its result.
    fn finish(&self, command: &NodeChild, log: &str) -> Value {
        let status = command.wait(3 * SOON).unwrap();
        let text = fs::read_to_string(self.at.client(0).log_path(log)).unwrap();
        assert!(status.success(), "{text}");
        serde_json::from_str(text.lines().find(|line| line.starts_with('{')).unwrap()).unwrap()
    }

    /// Takes and uploads a snapshot. Returns the locator.
    fn upload(&self, name: &str) -> String {
        succeeds(&self.at, &format!("fs snapshot create demo {name}"));
        locator(&succeeds(&self.at, &format!("fs snapshot upload demo {name} --tier cold")))
    }

    fn describe(&self, path: &str) -> Tree {
        tree::describe(self.at.client(0), path).unwrap()
    }

    /// Checks that `path` equals `/data` of a snapshot, and returns both descriptions. Reading changes access times,
    /// and local filesystems differ in the link counts of directories.
    fn compare(&self, snapshot: &str, path: &str) -> (Tree, Tree) {
        let (was, is) = (self.describe(&format!("/mnt/forebay/.snapshots/{snapshot}/data")), self.describe(path));
        let ignored = if path.starts_with(COPY) { &["atime_ns"][..] } else { &["atime_ns", "links"][..] };
        assert_eq!(tree::differences(&was, &is, ignored), Vec::<String>::new(), "{path}");
        (was, is)
    }

    /// Extracts an upload, and compares it with its snapshot.
    fn check_extract(&self, locator: &str, snapshot: &str) -> (Tree, Tree) {
        let into = format!("{}/{snapshot}", paths::DISK);
        self.on_store(&format!("snapshot extract {locator} {into}"));
        self.compare(snapshot, &format!("{into}/data"))
    }

    /// Mounts the filesystem `copy`.
    fn mount_copy(&self) {
        let (hosts, log) = (self.at.cluster.addresses().join(","), paths::LOG);
        let options = format!("key={KEY},log={log}/c1-forebay-client-copy.log,node_socket=none,name=c1-copy");
        self.shell("/", &format!("mkdir -p {COPY}; mount -t forebay {hosts}/copy {COPY} -o {options}"));
    }

    /// The files in which the store keeps the objects of uploads.
    fn objects(&self) -> BTreeMap<PathBuf, Metadata> {
        let files = files_below(&self.at.lab.cold().join("cold/.forebay-evicted/snapshots"));
        files.into_iter().filter_map(|path| path.metadata().ok().map(|found| (path, found))).collect()
    }

    /// The paths of the objects that are unchanged since `before`.
    fn unchanged(&self, before: &BTreeMap<PathBuf, Metadata>) -> Vec<PathBuf> {
        let mut now = self.objects();
        now.retain(|path, is| before.get(path).is_some_and(|was| was.modified().unwrap() == is.modified().unwrap()));
        now.into_keys().collect()
    }
}

fn locator(uploaded: &Value) -> String {
    uploaded["locator"].as_str().unwrap().to_owned()
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Counts the tasks of a kind whose start is in a host's log.
fn started(log: &str, kind: &str) -> usize {
    log.lines().filter(|line| line.contains("task starts") && line.contains(kind)).count()
}

#[test]
fn an_upload_keeps_every_file_and_attribute() {
    let site = Site::start(PROJECT);
    assert!(succeeds(&site.at, "fs evict demo /data/evicted")["moved_bytes"].as_u64() >= Some(200_000));
    let locator = site.upload("one");
    site.shell("/mnt/forebay/.snapshots/one/data", "sha256sum -c --quiet sums");
    let listed = site.on_store(&format!("snapshot list {locator}"));
    assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
    assert!(listed[0]["snapshot"] == "one" && listed[0]["state"] == "complete" && listed[0]["files"] == 8, "{listed}");

    let extracted = site.check_extract(&locator, "one");
    assert_eq!(site.on_store(&format!("fs download copy {locator}"))["files"], 8);
    site.mount_copy();
    for (was, is) in [extracted, site.compare("one", &format!("{COPY}/data"))] {
        assert_eq!(is["sparse"]["atime_ns"], was["sparse"]["atime_ns"]);
        assert_eq!(is["shared/hard"]["first_name"], "file");
    }
    let as_bob = format!("cd {COPY}/data; cat evicted >/dev/null; if cat file >/dev/null; then exit 1; fi");
    site.at.client(0).shell(&User::bob(), &as_bob).unwrap();

    assert_eq!(site.on_store(&format!("snapshot delete {locator}"))["existed"], true);
    assert!(site.objects().is_empty(), "{:?}", site.objects().keys());
    fails(&site.at, &format!("snapshot delete {locator} {}", site.flags), 3, "does not exist");
}

#[test]
fn long_a_file_with_many_extents_is_restored() {
    let site = Site::start(STRIDED);
    let locator = site.upload("one");
    site.check_extract(&locator, "one");
    site.on_store(&format!("fs download copy {locator}"));
    site.mount_copy();
    let data = format!("{COPY}/data");
    assert_eq!(site.shell(&data, COUNT_RUNS).trim(), "1100");
    site.compare("one", &data);
}

#[test]
fn a_download_follows_later_uploads_and_keeps_its_hot_data() {
    let site = Site::start(&format!("{PROJECT} head -c 12M /dev/urandom >large; mkdir -p old/sub; echo x >old/sub/f"));
    let (data, source) = (format!("{COPY}/data"), "/mnt/forebay/data");
    let download = |locator: &str, more: &str| format!("fs download copy {locator}{more} {}", site.flags);
    let recalled = || succeeds(&site.at, "fs recall copy /")["moved_bytes"].as_u64().unwrap();
    let first = site.upload("one");
    succeeds(&site.at, &download(&first, ""));
    site.mount_copy();
    recalled();
    let inode = site.shell(&data, "stat -c %i file");

    site.shell(
        source,
        "dd if=/dev/urandom of=large bs=4096 seek=5 count=1 conv=notrunc status=none; mv file moved; rm -r old sums link
        echo file >old; mkdir link; echo new >link/f; chmod 600 evicted; setfacl -k shared; ln evicted second; sync -f .",
    );
    let second = site.upload("two");
    succeeds(&site.at, &download(&second, ""));
    let is_claimed = |number: &str| site.objects().keys().any(|path| path.parent().unwrap().ends_with(number));
    assert_eq!(["downloads/1", "downloads/2"].map(is_claimed), [false, true]);
    site.on_store(&format!("snapshot delete {first}"));
    fails(&site.at, &format!("snapshot delete {second} {}", site.flags), 2, "filesystem 'copy'");
    let changed = recalled();
    assert!(changed > 4096 && changed < 9 * MIB, "{changed}");
    site.compare("two", &data);
    assert_eq!(site.shell(&data, "stat -c %i moved"), inode);

    site.shell(source, "echo later >old; sync -f .");
    let third = site.upload("three");
    site.shell(&data, "echo mine >local; cp -p old ../was; echo FILE >old; touch -r ../was old; rm ../was; sync -f .");
    for path in ["data/local", "data/old", "is unchanged"] {
        fails(&site.at, &download(&third, ""), 2, path);
    }
    assert_eq!(site.shell(&data, "cat local old"), "mine\nFILE\n");
    succeeds(&site.at, &download(&third, " --force"));
    assert!(recalled() < 4096);
    site.compare("three", &data);
    fails(&site.at, &format!("fs download demo {third} {}", site.flags), 2, "no download of this source");
}

#[test]
fn long_a_later_upload_sends_only_changes_and_outlives_its_base() {
    let site = Site::start("for n in $(seq 200); do head -c 65536 /dev/urandom >$n; done");
    let first = site.upload("one");
    let before = site.objects();
    let all: u64 = before.values().map(Metadata::len).sum();
    site.shell("/mnt/forebay/data", "cat ./* >/dev/null; for n in 7 150; do head -c 65536 /dev/urandom >$n; done");
    let second = site.upload("two");
    let (after, kept) = (site.objects(), site.unchanged(&before));
    let sent: u64 = after.iter().filter(|(path, _)| !kept.contains(path)).map(|(_, found)| found.len()).sum();
    assert!(sent > 2 * 65536 && sent <= all / 20, "{sent} of {all}");
    site.check_extract(&first, "one");
    site.on_store(&format!("snapshot delete {first}"));

    // Neither filesystem may take the packs for evicted data of its own.
    let needed = site.objects();
    site.on_store(&format!("fs download copy {second}"));
    site.mount_copy();
    site.shell(COPY, "rm data/1*; sync -f .");
    succeeds(&site.at, "fs recall copy /");
    for (name, tier) in [("copy", "download"), ("demo", "cold")] {
        assert_eq!(succeeds(&site.at, &format!("fs tier collect {name} --legacy"))["deleted_objects"], 0);
        succeeds(&site.at, &format!("fs tier detach {name} {tier} --force"));
    }
    assert_eq!(site.unchanged(&needed).len(), needed.len());
    site.check_extract(&second, "two");
    site.shell(COPY, "cmp data/7 /mnt/forebay/data/7");
}

#[test]
fn long_an_upload_resumes_after_its_host_is_killed() {
    let mut site = Site::start("head -c 192M /dev/urandom >large");
    site.at.lab.expect_logged(provoked::HOST_OUTAGE);
    succeeds(&site.at, "fs snapshot create demo one");
    let command = site.spawn("fs snapshot upload demo one", "upload");
    wait::until_true("the store has a pack", SOON, || site.objects().values().any(|found| found.len() > MIB)).unwrap();
    site.store.signal(Signal::SIGSTOP).unwrap();
    let mut packs = site.objects();
    assert!(!packs.keys().any(|path| path.parent().unwrap().ends_with("uploads")), "the upload ended too soon");
    packs.retain(|_, found| found.len() > MIB);

    let names = site.at.cluster.names();
    let host = names.iter().find(|name| started(&site.at.cluster.daemon(name).log_text(), "Upload") > 0).unwrap();
    site.at.cluster.kill(&[host]).unwrap();
    site.store.signal(Signal::SIGCONT).unwrap();
    let done = site.finish(&command, "upload");
    assert!(done["uploaded_bytes"].as_u64().unwrap() < 170 * MIB, "{done}");
    assert_eq!(site.unchanged(&packs).len(), packs.len(), "a finished pack was sent again");
    site.check_extract(&locator(&done), "one");
}

#[test]
fn long_an_altered_or_missing_object_is_named() {
    let site = Site::start("head -c 3M /dev/urandom >file");
    let (at, flags, disk, locator) = (&site.at, &site.flags, paths::DISK, site.upload("one"));
    let (pack, _) = site.objects().into_iter().max_by_key(|(_, found)| found.len()).unwrap();
    let name = pack.file_name().unwrap().to_str().unwrap();
    at.lab.expect_logged(&[&format!("request failed*{name}")]);
    let (whole, read) = (fs::read(&pack).unwrap(), format!("if cat {COPY}/data/file >/dev/null; then exit 1; fi"));

    fs::remove_file(&pack).unwrap();
    fails(at, &format!("snapshot extract {locator} {disk}/missing {flags}"), 3, name);
    fails(at, &format!("fs download copy {locator} {flags}"), 3, name);
    site.mount_copy();
    site.shell("/", &read);

    let mut altered = whole.clone();
    altered[whole.len() / 2] ^= 1;
    fs::write(&pack, altered).unwrap();
    fails(at, &format!("snapshot extract {locator} {disk}/altered {flags}"), 6, name);
    fails(at, "fs recall copy /", 6, name);
    site.shell("/", &read);
    site.shell(disk, "test ! -e missing/data/file; test ! -e altered/data/file");

    fs::write(&pack, whole).unwrap();
    site.on_store(&format!("fs download copy {locator}"));
    site.compare("one", &format!("{COPY}/data"));
}

#[test]
fn long_retention_waits_for_an_upload() {
    let site = Site::start("echo data >file");
    site.at.lab.expect_logged(&["an endpoint of a cold tier is down"]);
    let ready = || {
        let mut all = succeeds(&site.at, "fs snapshot list demo").as_array().unwrap().clone();
        all.retain(|snapshot| snapshot["state"] == "ready");
        all
    };
    site.store.signal(Signal::SIGSTOP).unwrap();
    succeeds(&site.at, "fs snapshot schedule set demo often --every 5s --keep 2");
    wait::until_true("the first snapshot is ready", SOON, || !ready().is_empty()).unwrap();
    let first = ready().swap_remove(0);
    let (name, id) = (first["name"].as_str().unwrap(), first["id"].as_u64().unwrap());
    let command = site.spawn(&format!("fs snapshot upload demo {name}"), "upload");
    let is_overdue = || ready().iter().any(|snapshot| snapshot["id"].as_u64() >= Some(id + 3));
    wait::until_true("three later snapshots are taken", SOON, is_overdue).unwrap();
    site.store.signal(Signal::SIGCONT).unwrap();
    site.check_extract(&locator(&site.finish(&command, "upload")), name);
}

#[test]
fn long_a_repeated_download_joins_the_running_one() {
    let site = Site::start("echo data >file");
    site.at.lab.expect_logged(&["an endpoint of a cold tier is down"]);
    let locator = site.upload("one");
    let download = format!("fs download copy {locator} --no-check {}", site.flags);
    let tasks = || started(&host_logs(&site.at), "Download");
    site.store.signal(Signal::SIGSTOP).unwrap();
    let interrupted = site.spawn(&download, "interrupted");
    wait::until_true("the download has started", SOON, || tasks() == 1).unwrap();
    interrupted.kill().unwrap();
    let command = site.spawn(&download, "download");
    // Joining leaves no trace to wait for.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(tasks(), 1);
    site.store.signal(Signal::SIGCONT).unwrap();
    assert_eq!(site.finish(&command, "download")["files"], 1);

    // A finished task does not stand in for a new one.
    fails(&site.at, &format!("snapshot delete {locator} {}", site.flags), 2, "filesystem 'copy'");
    site.on_store(&format!("snapshot delete {locator} --force"));
    succeeds(&site.at, "fs snapshot upload demo one");
    site.check_extract(&locator, "one");
}
