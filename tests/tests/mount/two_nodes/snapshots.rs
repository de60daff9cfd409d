//! `.snapshots` on a mount.

use forebay_tests::node::own_program;
use forebay_tests::{Mounted, User};
use serde_json::Value;

use super::{Hand, start};

/// As alice: creates the files that the snapshot gets.
const BEFORE: &str = "
    chmod 755 .; mkdir -p d/many; echo old >d/f; ln d/f d/hard; ln -s f d/link
    setfattr -n user.colour -v blue d/f
    echo secret >d/private; chmod 600 d/private
    echo secret >d/denied; chmod 644 d/f d/denied; chmod 755 d; setfacl -m u:bob:- d/denied
    truncate -s 8M d/sparse; echo end >>d/sparse
    (cd d/many; touch $(seq 300))
";

/// As root: compares the snapshot with what [`BEFORE`] created, and tries to change it.
const CHECK: &str = r#"
import errno, fcntl, os, struct
os.chdir("/mnt/forebay")
d = ".snapshots/first/alice/d/"
def fails(code, act, *args):
    try: act(*args)
    except OSError as error: assert error.errno == code, (act, args, error)
    else: raise AssertionError((act, args))
assert ".snapshots" not in os.listdir(".") and os.listdir(".snapshots") == ["first"]
assert open(d + "link").read() == "old\n" and open(".snapshots/first/unsynced").read() == "buffered"
assert os.getxattr(d + "f", "user.colour") == b"blue" and os.listxattr(d + "f") == ["user.colour"]
assert os.path.samefile(d + "f", d + "hard") and not os.path.samefile(d + "f", "alice/d/f")
listed = list(os.scandir(d + "many"))
assert sorted(int(entry.name) for entry in listed) == list(range(1, 301))
assert all(entry.inode() == os.stat(entry.path).st_ino for entry in listed)
assert os.lseek(os.open(d + "sparse", os.O_RDONLY), 0, os.SEEK_DATA) == 8 << 20
assert os.statvfs(d).f_blocks == os.statvfs(".").f_blocks
copy = os.open("copy", os.O_CREAT | os.O_WRONLY)
assert os.copy_file_range(os.open(d + "f", os.O_RDONLY), copy, 100) == 4 and open("copy").read() == "old\n"
for change in [
    (os.open, d + "f", os.O_WRONLY), (os.open, d + "new", os.O_CREAT), (os.truncate, d + "f", 0),
    (os.chmod, d + "f", 0), (os.unlink, d + "f"), (os.mkdir, d + "new"), (os.rmdir, d + "many"),
    (os.rename, d + "f", d + "g"), (os.link, "copy", d + "g"), (os.setxattr, d + "f", "user.a", b"b"),
    (os.mkdir, ".snapshots/new"), (os.rmdir, ".snapshots/first"), (os.rmdir, ".snapshots"),
    (os.rename, ".snapshots", "moved"), (os.rename, "alice", ".snapshots"),
]: fails(errno.EROFS, *change)
fails(errno.EXDEV, os.link, d + "f", "linked")
fails(errno.EXDEV, os.rename, d + "f", "moved")
fails(errno.ENOENT, os.stat, ".snapshots/none")
fails(errno.ENOENT, os.stat, "alice/.snapshots")
first = os.open(d + "f", os.O_RDONLY)
fcntl.lockf(first, fcntl.LOCK_SH | fcntl.LOCK_NB)
fails(errno.EAGAIN, fcntl.flock, first, fcntl.LOCK_SH | fcntl.LOCK_NB)
for other in d + "private", "alice/d/f": fcntl.flock(open(other), fcntl.LOCK_EX | fcntl.LOCK_NB)
def control(fd, kind, argument):
    fcntl.ioctl(fd, 0xC030FBA1, struct.pack("8s5Q", b"Fbay?001", kind, argument, 0, 0, 0))
# Attaching a channel gets as far as its memory, which is no memfd here. Only live files can be bound to one.
for fd in copy, first: fails(errno.EPERM, control, fd, 1, copy)
control(copy, 2, 0)
fails(errno.ENOTTY, control, first, 2, 0)
"#;

fn snapshot(at: &Mounted, verb: &str) {
    at.cluster.ask(&["fs", "snapshot", verb, at.cluster.filesystem(), "first"]).unwrap();
}

#[test]
fn a_snapshot_is_read_only_and_keeps_its_permissions() {
    let at = start();
    at.run(0, BEFORE).unwrap();
    let mut writer = Hand::on(&at, 0);
    writer.does("open f unsynced O_CREAT|O_RDWR");
    writer.does("pwrite f 0 buffered");
    // The other node has seen that there is no snapshot yet.
    assert_eq!(at.run(1, "ls -A ../.snapshots").unwrap().trim(), "");
    snapshot(&at, "create");
    writer.does("pwrite f 0 replaced");
    at.run(0, "echo new >d/f; chmod 644 d/private; setfacl -b d/denied; rm -r d/many d/link").unwrap();

    writer.does("open held .snapshots/first/alice/d/hard O_RDONLY");
    writer.does("lock flock held LOCK_EX");
    at.client(1).command("python3").args(["-c", CHECK]).run().unwrap();
    writer.does("close held");
    at.run(1, "flock ../.snapshots/first/alice/d/f true").unwrap();
    let as_bob = "cd /mnt/forebay/.snapshots/first/alice/d; cat f private denied 2>/dev/null || true";
    assert_eq!(at.client(1).shell(&User::bob(), as_bob).unwrap().trim(), "old");

    let fs = at.cluster.filesystem();
    for (command, remedy) in [
        (format!("fs snapshot create {fs} first"), "choose another name"),
        (format!("fs snapshot delete {fs} First"), "forebay fs snapshot list"),
        (format!("fs snapshot restore {fs} First"), "forebay fs snapshot list"),
        (format!("fs snapshot upload {fs} First --tier cold"), "forebay fs snapshot list"),
        (format!("fs clone {fs}@First copy"), "forebay fs snapshot list"),
        (format!("fs snapshot schedule remove {fs} hourly"), "forebay fs snapshot schedule list"),
    ] {
        let error = at.cluster.ask(&command.split(' ').collect::<Vec<_>>()).unwrap_err();
        assert!(format!("{error:#}").contains(remedy), "{command}: {error:#}");
    }

    // The name passes to a new snapshot.
    snapshot(&at, "delete");
    at.run(1, "test ! -e ../.snapshots/first").unwrap();
    snapshot(&at, "create");
    assert_eq!(at.run(1, "cat ../.snapshots/first/alice/d/f").unwrap().trim(), "new");
}

/// The file is neither synced, closed nor read before the snapshot, since each would commit the writes.
#[test]
fn a_snapshot_has_the_buffered_writes_of_two_nodes_to_one_file() {
    const RECORD: usize = 47_008;
    const RECORDS: usize = 60;
    let at = start();
    let mut hands = [Hand::on(&at, 0), Hand::on(&at, 1)];
    hands[0].does("open f f O_CREAT|O_RDWR");
    hands[1].does("open f f O_RDWR");
    let write_records = |hands: &mut [Hand; 2], first_letter: u8| {
        let mut written = String::new();
        for number in 0..RECORDS {
            let letter = char::from(first_letter + (number % 26) as u8).to_string();
            hands[number % 2].does(&format!("fill f {} {RECORD} {letter}", number * RECORD));
            written.push_str(&letter.repeat(RECORD));
        }
        written
    };
    let before = write_records(&mut hands, b'a');
    // Only range leases let both nodes buffer writes to one file.
    for node in 0..2 {
        let said = own_program(at.client(node), "forebay").unwrap().args(["--json", "local", "status"]).run();
        let status: Value = serde_json::from_str(&said.unwrap()).unwrap();
        assert!(status["dirty_bytes"].as_u64() > Some(0), "node {node} writes through: {status}");
    }
    snapshot(&at, "create");
    let after = write_records(&mut hands, b'A');
    for (node, hand) in hands.iter_mut().enumerate() {
        hand.does("open old .snapshots/first/f O_RDONLY");
        assert!(hand.asks("pread old 0 8000000") == before, "node {node} reads other bytes in the snapshot");
        assert!(hand.asks("pread f 0 8000000") == after, "node {node} reads other bytes in the live file");
    }
}
