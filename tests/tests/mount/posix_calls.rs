//! Less common system calls on a mount: private mappings, file handles and free space.

use std::time::Duration;

use forebay_tests::node::own_program;
use forebay_tests::posix::preload;
use forebay_tests::{ClusterSettings, Mounted, User, wait};
use serde_json::Value;

/// Timeout for freeing a removed file's space, which happens after 30 s, when no client can still be reading it.
const ERASED: Duration = Duration::from_secs(90);
/// Timeout for drive usage to be reported. Heartbeats carry it twice per second.
const USAGE_REPORT_TIMEOUT: Duration = Duration::from_secs(20);

fn start() -> Mounted {
    preload::start(2, &ClusterSettings::small()).expect("a cluster, mounted on two nodes")
}

const PRIVATE: &str = r#"
import mmap, os
size = 3 << 20
with open("f", "wb") as f: f.write(b"a" * size)
with open("f", "r+b", 0) as f:
    mine, shared = mmap.mmap(f.fileno(), 0, access=mmap.ACCESS_COPY), mmap.mmap(f.fileno(), 0)
    for at in (0, 4095, size - 5): mine[at:at + 5] = b"MINE!"
    assert os.pread(f.fileno(), 5, 0) == b"aaaaa" and shared[:5] == b"aaaaa", "a private change is in the file"
    os.pwrite(f.fileno(), b"others", 8192 + 10); os.pwrite(f.fileno(), b"b", 100)
    assert mine[8202:8208] == b"others", "an unchanged page is that of the file"
    assert mine[100:101] == b"a" and mine[:5] == b"MINE!", "a changed page is that of the program"
    os.fsync(f.fileno()); mine.close(); shared.close()
print(open("f", "rb").read().count(b"a"), size - 7)
"#;

#[test]
fn private_mappings_show_the_file_and_never_change_it() {
    let at = start();
    assert_eq!(at.run(0, &format!("python3 -c '{PRIVATE}'")).unwrap(), "3145721 3145721\n");
    assert_eq!(at.run(1, "tr -d a <f; stat -c ' %s' f").unwrap(), "bothers 3145728\n");
}

/// Saves file handles in a file and opens them later, as NFS clients do.
const HANDLES: &str = r#"
import ctypes, os, pickle, sys
libc = ctypes.CDLL(None, use_errno=True)
class Handle(ctypes.Structure):
    _fields_ = [("bytes", ctypes.c_uint), ("type", ctypes.c_int), ("data", ctypes.c_char * 128)]
def handle_of(path):
    handle, mount = Handle(128), ctypes.c_int()
    if libc.name_to_handle_at(-100, path.encode(), ctypes.byref(handle), ctypes.byref(mount), 0):
        raise OSError(ctypes.get_errno(), path)
    return bytes(handle)
def open_handle(raw, flags):
    root = os.open("/mnt/forebay", os.O_RDONLY | os.O_DIRECTORY)
    fd = libc.open_by_handle_at(root, ctypes.byref(Handle.from_buffer_copy(raw)), flags)
    if fd < 0: raise OSError(ctypes.get_errno(), "open_by_handle_at")
    return fd
names = ["h", "h/deep", "h/deep/f", "h/deep/gone"]
os.chdir("/mnt/forebay")
if sys.argv[1] == "take":
    os.makedirs("h/deep")
    for name in names[2:]: open(name, "w").write(name)
    pickle.dump({name: handle_of(name) for name in names}, open("/run/lab/shared/handles", "wb"))
    assert libc.syncfs(os.open(".", os.O_RDONLY)) == 0
else:
    handles = pickle.load(open("/run/lab/shared/handles", "rb"))
    fd = open_handle(handles["h/deep/f"], os.O_RDWR)
    assert os.pread(fd, 8, 0) == b"h/deep/f" and os.pwrite(fd, b"+", 8) == 1
    assert sorted(os.listdir(open_handle(handles["h/deep"], os.O_RDONLY))) == sorted(sys.argv[2].split())
    try: print(os.read(open_handle(handles["h/deep/gone"], os.O_RDONLY), 100).decode())
    except OSError as error: print(os.strerror(error.errno))
"#;

#[test]
fn handles_outlive_the_mount_and_are_stale_when_the_file_is_gone() {
    let at = start();
    let run = |place: usize, args: &[&str]| {
        at.client(place).command("python3").args(["-c", HANDLES]).args(args).user(&User::root()).run().unwrap()
    };
    run(0, &["take"]);
    at.remount(0).unwrap();
    assert_eq!(run(0, &["use", "f gone"]), "h/deep/gone\n");
    // The handles also work on a node that has never seen these files.
    assert_eq!(run(1, &["use", "f gone"]), "h/deep/gone\n");
    at.client(1).shell(&User::root(), "cd /mnt/forebay/h/deep; rm gone; mkdir new; cat f").unwrap();
    assert_eq!(run(1, &["use", "f new"]), "Stale file handle\n");
    // This node's kernel still has the removed inode cached.
    assert_eq!(run(0, &["use", "f new"]), "Stale file handle\n");
    at.remount(0).unwrap();
    assert_eq!(run(0, &["use", "f new"]), "Stale file handle\n");
}

const PATH_DESCRIPTOR: &str = r#"
import os
os.chdir("/mnt/forebay")
with open("f", "w") as file: file.write("kept")
path, held = os.open("f", os.O_PATH), os.open("f", os.O_RDONLY)
os.unlink("f")
with open(f"/proc/self/fd/{path}") as file: print(file.read())
# Never opened, because the kernel reports a close some time after it has returned.
os.mknod("g")
path = os.open("g", os.O_PATH)
os.unlink("g")
try: print(open(f"/proc/self/fd/{path}").read())
except OSError as error: print(os.strerror(error.errno))
"#;

#[test]
fn a_path_descriptor_reopens_a_removed_file_only_while_that_is_open() {
    let at = start();
    let said = at.client(0).command("python3").args(["-c", PATH_DESCRIPTOR]).user(&User::root()).run().unwrap();
    assert_eq!(said, "kept\nStale file handle\n");
}

#[test]
fn working_directory_removed_by_another_node_gives_enoent() {
    let at = start();
    at.run(0, "mkdir left").unwrap();
    let inside = "cd left; touch /run/lab/shared/inside
        for i in $(seq 600); do [ ! -e /run/lab/shared/removed ] || break; sleep 0.05; done; stat -c '%h links' .; touch new 2>&1 || true";
    let said = std::thread::scope(|scope| {
        let inside = scope.spawn(|| at.run(0, inside));
        wait::until("a process is in the directory", USAGE_REPORT_TIMEOUT, || {
            let there = at.lab.shared().join("inside").exists();
            Ok(if there { wait::Seen::Yes(()) } else { wait::Seen::NotYet("nobody".to_owned()) })
        })
        .unwrap();
        at.run(1, "rmdir left; touch /run/lab/shared/removed").unwrap();
        inside.join().unwrap().unwrap()
    });
    // As on a local disk.
    assert!(said.starts_with("0 links") && said.contains("No such file or directory"), "{said}");
}

#[test]
fn df_follows_what_is_written_and_removed() {
    const WRITTEN: i64 = 96 << 20;
    let at = start();
    let df = |place: usize| -> Vec<i64> {
        let said = at.run(place, "df -B1 --output=size,used,avail . | tail -1").unwrap();
        said.split_whitespace().map(|number| number.parse().unwrap()).collect()
    };
    // Hosts report their drive sizes twice per second, so a new cluster may not know any yet.
    let before = wait::until("df knows the drives", USAGE_REPORT_TIMEOUT, || {
        let (one, other) = (df(0), df(1));
        Ok(if one[0] > 0 && one == other {
            wait::Seen::Yes(one)
        } else {
            wait::Seen::NotYet(format!("{one:?}, {other:?}"))
        })
    })
    .unwrap();
    at.run(0, &format!("head -c {WRITTEN} /dev/urandom >f; sync f")).unwrap();
    let wait_used = |what: &str, deadline: Duration, wanted: std::ops::Range<i64>| {
        wait::until(what, deadline, || {
            let (one, other) = (df(0), df(1));
            let fits = |now: &[i64]| {
                let (used, free) = (now[1] - before[1], before[2] - now[2]);
                now[0] == before[0] && wanted.contains(&used) && wanted.contains(&free)
            };
            Ok(if fits(&one) && fits(&other) {
                wait::Seen::Yes(())
            } else {
                wait::Seen::NotYet(format!("{one:?}, {other:?}, before {before:?}"))
            })
        })
        .unwrap();
    };
    // Chunks have headers and checksums.
    wait_used("df says what was written", USAGE_REPORT_TIMEOUT, WRITTEN..WRITTEN + WRITTEN / 8);
    at.run(1, "rm f").unwrap();
    wait_used("df says what was removed", ERASED, -WRITTEN / 8..WRITTEN / 8);
}

/// Renames every listed entry away and back, which moves it to the end of the listing. The directory takes two batches.
const RENAME_WHILE_LISTING: &str = r#"
import os
names = {f"n{number}" for number in range(1500)}
os.mkdir("listed"); os.chdir("listed")
for name in names: open(name, "w").close()
listed = []
with os.scandir() as entries:
    for entry in entries:
        listed.append(entry.name)
        assert len(listed) <= 2 * len(names), "the listing does not end"
        os.rename(entry.name, "away"); os.rename("away", entry.name)
assert set(listed) == names, "an entry is missing"
assert sorted(os.listdir()) == sorted(names)
removed = 0
for entry in os.scandir():
    os.unlink(entry.name); removed += 1
print(removed)
"#;

#[test]
fn listing_ends_while_its_entries_are_renamed() {
    assert_eq!(start().run(0, &format!("python3 -c '{RENAME_WHILE_LISTING}'")).unwrap(), "1500\n");
}

/// Changes privileged files as an ordinary user in every way, and checks them before they are closed.
const CHANGE_PRIVILEGED: &str = r#"
import mmap, os, struct
USER, CAPABILITY, MIB = 4242, "security.capability", 1 << 20
NET_BIND = struct.pack("<5I", 2 << 24, 1 << 10, 0, 0, 0)
os.mkdir("/mnt/forebay/privileged"); os.chdir("/mnt/forebay/privileged")
with open("source", "wb") as source: source.write(bytes(2 * MIB))
source = os.open("source", os.O_RDONLY)
ways = {
    "write": (0, lambda fd: os.write(fd, b"new")),
    "large": (0, lambda fd: os.write(fd, bytes(2 * MIB))),
    "append": (os.O_APPEND, lambda fd: os.write(fd, b"new")),
    "direct": (os.O_DIRECT, lambda fd: os.write(fd, mmap.mmap(-1, 4096))),
    "truncate": (0, lambda fd: os.ftruncate(fd, 3)),
    "allocate": (0, lambda fd: os.posix_fallocate(fd, 0, 8192)),
    "copy": (0, lambda fd: os.copy_file_range(source, fd, 2 * MIB, 0, 0)),
}
for way, (flags, change) in ways.items():
    # The user, the mode before and the mode after. The user is not in the group of the files.
    for user, before, after in (USER, 0o6777, 0o777), (USER, 0o2666, 0o666), (USER, 0o777, 0o777), (0, 0o6777, 0o6777):
        name = f"{way}-{user}-{before:o}"
        fd = os.open(name, os.O_CREAT | os.O_WRONLY | flags)
        os.fchmod(fd, before); os.setxattr(fd, CAPABILITY, NET_BIND); os.fstat(fd)
        os.setgroups([]); os.setegid(user); os.seteuid(user)
        change(fd)
        os.seteuid(0); os.setegid(0)
        # Ask for the mode alone, as a permission check does: the kernel refreshes everything for a size.
        mode = os.popen(f"stat -c %a {name}").read().strip()
        assert (mode, os.listxattr(fd)) == (f"{after:o}", []), (name, mode, os.listxattr(fd))
        os.close(fd)
with open("installed", "wb", 0) as installed:
    installed.write(bytes(100000)); os.setxattr(installed.fileno(), CAPABILITY, NET_BIND); os.fsync(installed)
assert os.listxattr("installed") == [CAPABILITY], "an earlier write removed the capability"
os.chown("installed", USER, USER); os.setxattr("installed", CAPABILITY, NET_BIND); os.seteuid(USER)
try: os.removexattr("installed", CAPABILITY)
except PermissionError: print("refused")
"#;

#[test]
fn changing_a_file_drops_its_privileges_at_once() {
    let at = start();
    let said = at.client(0).command("python3").args(["-c", CHANGE_PRIVILEGED]).user(&User::root()).run().unwrap();
    assert_eq!(said, "refused\n");
    assert_eq!(at.run(1, "stat -c %a ../privileged/write-4242-6777").unwrap(), "777\n");
}

/// Writes 20 small files into a new directory. They are written back after `close`, and their names later still.
fn write_small_files(dir: &str) -> String {
    format!("mkdir {dir}; seq 100000 199999 | split -l 5000 - {dir}/")
}

#[test]
fn umount_and_local_sync_leave_nothing_unflushed() {
    let at = start();
    let node = at.client(0);
    let forebay = own_program(node, "forebay").unwrap().line();
    // The client outlives a bind mount, so it can be asked afterwards.
    let flushes = [
        format!("{forebay} local sync; umount -i /tmp/bound"),
        format!("{forebay} local sync /tmp/bound; umount -i /tmp/bound"),
        "umount /tmp/bound".to_owned(),
        "umount --no-canonicalize /tmp/bound".to_owned(),
        "rm /usr/sbin/umount.fuse.forebay; umount /tmp/bound".to_owned(),
    ];
    for (round, flush) in flushes.iter().enumerate() {
        let write = write_small_files(&format!("/tmp/bound/{round}"));
        let script = format!(
            "mkdir -p /tmp/bound; mount --bind /mnt/forebay /tmp/bound; {write}
            {{ {flush}; }} >/dev/null; {forebay} --json local status"
        );
        let status: Value = serde_json::from_str(&node.shell(&User::root(), &script).unwrap()).unwrap();
        let left = ["dirty_bytes", "operations_not_sent"].map(|key| status[key].as_u64());
        assert_eq!(left, [Some(0); 2], "{flush}");
    }
    let refused = own_program(node, "forebay").unwrap().args(["local", "sync", "/tmp"]).run().unwrap_err().to_string();
    assert!(refused.contains("no Forebay filesystem is mounted at /tmp"), "{refused}");
}

/// Each round waits for the leases of a killed client.
#[test]
fn long_closed_files_survive_a_crash_after_umount_or_local_sync() {
    let at = start();
    let node = at.client(0);
    let sync = format!("{} local sync", own_program(node, "forebay").unwrap().line());
    for (round, flush) in ["umount /mnt/forebay", &sync].into_iter().enumerate() {
        let write = write_small_files(&format!("/mnt/forebay/{round}"));
        let script = format!(
            "client=$(pgrep -nx forebay-client); guard=$(pgrep -P $client); kill -STOP $guard; {write}; {flush}
            kill -KILL $guard $client || true; umount -l /mnt/forebay || true"
        );
        node.shell(&User::root(), &script).unwrap();
        at.run(1, &format!("cat ../{round}/* | cmp - <(seq 100000 199999)")).unwrap();
        at.cluster.mount(node).unwrap();
    }
}

/// Uses `syncfs`, because `sync` would wait for the paused clients of other tests too.
#[test]
fn closed_files_survive_a_crash_after_syncfs() {
    let at = start();
    at.lab.expect_logged(&["cannot create a loop device"]);
    let node = at.client(0);
    let root = |script: &str| node.shell(&User::root(), script).unwrap();
    if root("losetup -f >/dev/null && printf '6.18\\n%s\\n' $(uname -r) | sort -CV || echo cannot").contains("cannot") {
        return forebay_skip::skipped("fuse-syncfs", "syncfs needs Linux 6.18 and loop devices");
    }
    let write = write_small_files("/mnt/forebay/d");
    root(&format!(
        "device=/sys/dev/block/$(mountpoint -d /mnt/forebay); used_by() {{ cat $device/diskseq 2>/dev/null || true; }}
        first=$(used_by); client=$(pgrep -nx forebay-client); guard=$(pgrep -P $client)
        {write}; sync -f /mnt/forebay; kill -STOP $client $guard
        # A lazy unmount does not wait for the client, and a kill leaves no loop device.
        umount -l /mnt/forebay; kill -KILL $guard $client
        while test -n \"$first\" -a \"$(used_by)\" = \"$first\"; do sleep 0.1; done"
    ));
    at.run(1, "cat ../d/* | cmp - <(seq 100000 199999)").unwrap();

    // A node without loop devices mounts all the same.
    root("mount --bind /dev/null /dev/loop-control");
    let refused = at.cluster.mount_command(node, ",blkdev=on").run().unwrap_err().to_string();
    assert!(refused.contains("cannot create a loop device"), "{refused}");
    at.cluster.mount(node).unwrap();
    assert_eq!(root("findmnt -no FSTYPE /mnt/forebay"), "fuse.forebay\n");
}

/// Makes a bare system call on the mount, and kills the client as soon as it returns.
const CALL_THEN_KILL: &str = r#"
import ctypes, os, signal, sys
call, client, libc = sys.argv[1], os.pidfd_open(int(sys.argv[2])), ctypes.CDLL(None)
os.mkdir(f"/mnt/forebay/{call}")
for n in range(200):
    with open(f"/mnt/forebay/{call}/{n:03}", "wb") as file: file.write(b"%d\n" % n * 50000)
assert (libc.umount(b"/mnt/forebay") if call == "umount" else libc.syncfs(os.open("/mnt/forebay", os.O_RDONLY))) == 0
try: signal.pidfd_send_signal(client, signal.SIGKILL)
except ProcessLookupError: pass
"#;

/// Needs loop devices, and Linux 6.18 for `syncfs`.
#[test]
fn long_blkdev_makes_the_umount_and_syncfs_calls_durable() {
    let at = start();
    let node = at.client(0);
    let root = |script: &str| node.shell(&User::root(), script).unwrap();
    let forebay = own_program(node, "forebay").unwrap().line();
    let source = root("findmnt -no SOURCE /mnt/forebay");
    let mount = || {
        root(&format!("{forebay} local umount --force /mnt/forebay || true"));
        root("while pgrep -x forebay-client >/dev/null; do sleep 0.1; done");
        at.cluster.mount_command(node, ",blkdev=on,journal=off").run().unwrap();
    };
    for call in ["umount", "syncfs"] {
        mount();
        let client = root("pgrep -nx forebay-client");
        node.command("python3").args(["-c", CALL_THEN_KILL, call, client.trim()]).user(&User::root()).run().unwrap();
        let written = "for n in $(seq 0 199); do seq 50000 | sed s/.*/$n/; done";
        at.run(1, &format!("cat ../{call}/* | cmp - <({written})")).unwrap();
    }
    mount();
    assert_eq!(root("findmnt -no SOURCE -t fuseblk.forebay"), source);
    let device = root("mountpoint -d /mnt/forebay").trim().to_owned();
    assert_eq!(root(&format!("cat /sys/class/bdi/{device}-fuseblk/read_ahead_kb")), "512\n");
    let refused = root("mount -o remount,ro /mnt/forebay; touch /mnt/forebay/new 2>&1 || true");
    assert!(refused.contains("Read-only file system"), "{refused}");
    root(&format!("{forebay} local umount; ! findmnt /mnt/forebay"));
    // A killed client that is the last process of its mount namespace must exit, and not wait for its own reply.
    let (source, key) = (source.trim(), forebay_tests::cluster::KEY);
    root(&format!(
        "while pgrep -x forebay-client >/dev/null; do sleep 0.1; done
        unshare -m mount -t forebay {source} /mnt/forebay -o key={key},blkdev
        # The guard may set its name after `mount` has returned. It inherits its hold on the namespace.
        until ls -l /proc/$(pgrep -nx -r R,S,D forebay-guard)/fd | grep -q mnt:; do sleep 0.1; done
        until pkill -KILL -x -r R,S,D forebay-guard; do sleep 0.1; done
        while pgrep -x -r R,S,D forebay-guard >/dev/null; do sleep 0.1; done
        pkill -KILL -x forebay-client; while pgrep -x forebay-client >/dev/null; do sleep 0.1; done"
    ));
    root(&format!("while grep -qs forebay-blkdev /sys/dev/block/{device}/loop/backing_file; do sleep 0.1; done"));
}

/// Changes files through one mount while they are open on another, which calls neither `stat` nor `read` afterwards.
const GROWN_ELSEWHERE: &str = r#"
import ctypes, fcntl, mmap, os, signal, struct, sys, termios
PAGE, libc = mmap.PAGESIZE, ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long]
def open_both(name, size):
    writer = os.open(f"/mnt/forebay/{name}", os.O_CREAT | os.O_WRONLY)
    os.write(writer, b"a" * size)
    return writer, os.open(f"{sys.argv[1]}/{name}", os.O_RDONLY)
def byte_at(address):
    child = os.fork()
    if child == 0: os._exit(ctypes.string_at(address, 1)[0])
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
def send(fd, offset):
    out, into = os.pipe()
    os.sendfile(into, fd, offset, 4096); os.close(into)
    return os.read(out, 4096)

def mapped(fd): return libc.mmap(None, 8 * PAGE, mmap.PROT_READ, mmap.MAP_SHARED, fd, 0)
def kernel_size(fd): return struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))[0]

writer, reader = open_both("mapped", PAGE)
base = mapped(reader)
assert byte_at(base) == ord("a")
os.write(writer, b"b")
assert os.fstat(reader).st_size == PAGE + 1
assert byte_at(base + PAGE) == ord("b") and byte_at(base + 2 * PAGE) == -signal.SIGBUS

writer, reader = open_both("cut", 2 * PAGE)
base = mapped(reader)
assert byte_at(base + PAGE) == ord("a")
os.ftruncate(writer, PAGE)
assert byte_at(base + PAGE) == -signal.SIGBUS

writer, reader = open_both("sent", PAGE)
assert send(reader, 0) == b"a" * 4096
os.write(writer, b"more")
assert kernel_size(reader) in (PAGE, PAGE + 4) and os.fstat(reader).st_size == PAGE + 4
assert send(reader, PAGE) == b"more" and send(reader, PAGE + 4) == b""

# A reader may still hold a page with zeros past the end, so the kernel must keep its size until it asks.
writer, reader = open_both("padded", 100)
assert send(reader, 0) == b"a" * 100
os.write(writer, b"more")
assert kernel_size(reader) == 100
assert os.fstat(reader).st_size == 104 and send(reader, 100) == b"more"

# Every other way to learn the size gives the true one.
def append(name):
    fd = os.open(f"{sys.argv[1]}/{name}", os.O_WRONLY | os.O_APPEND)
    os.write(fd, b"!")
    return os.lseek(fd, 0, os.SEEK_CUR) - 1
sizes = {
    "stat": lambda fd: os.fstat(fd).st_size,
    "seek": lambda fd: os.lseek(fd, 0, os.SEEK_END),
    "read": lambda fd: len(os.read(fd, 1 << 20)),
    "append": lambda fd: append("append"),
}
for name, size in sizes.items():
    writer, reader = open_both(name, PAGE)
    assert send(reader, 0) == b"a" * 4096
    os.write(writer, b"more")
    assert size(reader) == PAGE + 4, name
"#;

#[test]
fn mappings_and_sendfile_see_a_file_grow_on_another_mount_after_fstat() {
    let at = start();
    let other = at.cluster.mount_again(at.client(0)).unwrap();
    at.client(0).command("python3").args(["-c", GROWN_ELSEWHERE, &other]).user(&User::root()).run().unwrap();
}

forebay_tests::preloaded_tests! {
    long_private_mappings = private_mappings_show_the_file_and_never_change_it,
    long_handles = handles_outlive_the_mount_and_are_stale_when_the_file_is_gone,
    long_removed_folder = working_directory_removed_by_another_node_gives_enoent,
    long_privileges = changing_a_file_drops_its_privileges_at_once,
    long_df = df_follows_what_is_written_and_removed,
}
