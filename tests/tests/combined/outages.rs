//! A node that was paused or cut off stores its work when it returns, except what another node has changed.

use forebay_tests::logs::provoked;
use forebay_tests::{ClusterSettings, Mounted};

use crate::scenario::{run, run_on, small, start};

/// Runs a Python program beside two mounts, `A` and `B`. Inside `with paused():`, the client of `A` is stopped.
pub fn with_two_mounts(at: &Mounted, program: &str) {
    const START: &str = r#"
import contextlib, errno, fcntl, mmap, os, signal, subprocess, sys
from pathlib import Path
A, B, MIB = Path("/mnt/forebay"), Path("/mnt/b"), 1 << 20
@contextlib.contextmanager
def paused():
    os.kill(int(sys.argv[1]), signal.SIGSTOP)
    try: yield
    finally: os.kill(int(sys.argv[1]), signal.SIGCONT)
def fails(call, *args):
    try: call(*args)
    except OSError as error: assert error.errno == errno.EIO, error
    else: assert False, f"{call.__name__} has succeeded"
def create(path):
    f = os.open(path, os.O_RDWR | os.O_CREAT)
    os.fsync(f)
    return f
def patch(path, offset, data):
    f = os.open(path, os.O_WRONLY)
    os.pwrite(f, data, offset), os.close(f)
"#;
    let setup = "client=$(pgrep -ox forebay-client); mount_fs demo /mnt/b";
    run(at, &format!("{setup}\npython3 - $client <<'END'{START}{program}END"));
}

#[test]
fn a_paused_node_loses_nothing_to_readers_and_to_writers_of_other_bytes() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_PAUSE);
    with_two_mounts(
        &at,
        r#"
shared, locked = create(A / "shared"), create(A / "locked")
fcntl.flock(locked, fcntl.LOCK_EX)
(A / "d").mkdir(), (A / "d/sub").mkdir()
files = {f"d/{dir}{size}": os.urandom(size) for dir in ("", "sub/") for size in (0, 10, 4000, 70_000, 900_000)}
for name, data in files.items(): (A / name).write_bytes(data)
(A / "d/10").rename(A / "d/4000"), (A / "d/0").unlink()
files["d/4000"] = files.pop("d/10")
del files["d/0"]
os.write(shared, b"a" * MIB), os.write(locked, b"one")
with paused():
    for path in B.rglob("*"): path.is_file() and path.read_bytes()
    patch(B / "shared", 2 * MIB, b"b" * MIB)
subprocess.run(["true"], check=True)
os.write(shared, b"a" * MIB), os.write(locked, b" two"), os.fsync(shared), os.fsync(locked), os.close(shared)
subprocess.run(["forebay", "local", "sync"], check=True)
assert subprocess.run(["flock", "-n", B / "locked", "true"]).returncode == 1
files |= {"shared": b"a" * 2 * MIB + b"b" * MIB, "locked": b"one two"}
for top in B, A:
    found = {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()}
    assert found == files, (top, {name: len(data) for name, data in found.items()})
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn a_returning_node_appends_at_the_end_and_keeps_the_rights_that_it_had() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_PAUSE);
    with_two_mounts(
        &at,
        r#"
def append(path, data):
    with open(path, "ab", 0) as file: file.write(data)
(A / "d").mkdir(), os.chown(A / "d", 4242, 4242)
names = "d/closed", "d/open", "d/large", "d/rotated", "d/mixed"
for name in names: (A / name).write_bytes(b"old\n")
large = os.urandom(MIB // 2)
subprocess.run(["forebay", "local", "sync"], check=True)
subprocess.run(["sh", "-c", "for n in 1 2 3; do echo $n >result$n; done"], cwd=A / "d", user=4242, group=4242, umask=0o22, check=True)
held = [open(A / name, "ab", 0) for name in names[1:]]
for file, data in zip(held, (b"a longer line\n", large, b"kept\n", b"tail\n")): file.write(data)
head = os.open(A / "d/mixed", os.O_WRONLY)
os.write(head, b"new")
append(A / "d/closed", b"one\n"), append(A / "d/closed", b"two\n")
with paused():
    for name in names: append(B / name, b"b\n")
    os.truncate(B / "d/rotated", 0), os.chmod(B / "d", 0o555)
for file in held: os.fsync(file), file.close()
subprocess.run(["forebay", "local", "sync"], check=True)
for top in B, A:
    closed, *found = [(top / name).read_bytes() for name in names]
    assert closed in (b"old\nb\none\ntwo\n", b"old\none\ntwo\nb\n", b"old\none\nb\ntwo\n"), closed
    assert found == [b"old\nb\na longer line\n", b"old\nb\n" + large, b"kept\n", b"new\nb\ntail\n"], [it[:30] for it in found]
    for n in 1, 2, 3:
        assert ((top / f"d/result{n}").read_text(), (top / f"d/result{n}").stat().st_mode) == (f"{n}\n", 0o100644)
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn a_returning_node_reads_what_another_has_written_over_its_buffers() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    with_two_mounts(
        &at,
        r#"
names = "part", "whole", "cut", "kept"
part, whole, cut, kept = files = [create(A / name) for name in names]
for f in files: os.write(f, b"aaaaaa")
with paused():
    patch(B / "part", 1, b"bb"), patch(B / "whole", 1, b"bb"), patch(B / "cut", 0, b"bbbbbbbb"), os.truncate(B / "cut", 2)
found = os.pread(whole, 4, 0), os.pread(part, 99, 0), os.fstat(cut).st_size, os.pread(kept, 99, 0)
assert found == (b"abba", b"abbaaa", 2, b"aaaaaa"), found
fails(os.fsync, part), fails(os.fsync, whole), fails(os.fsync, cut), os.fsync(kept)
"#,
    );
}

#[test]
fn dense_mapped_stores_do_not_conflict_with_the_bytes_between_them() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    with_two_mounts(
        &at,
        r#"
file, count = create(A / "flags"), 16384
os.write(file, b".." * count), os.fsync(file)
stores = mmap.mmap(file, 0)
stores[::2] = b"a" * count
# The kernel writes the pages back, and the client keeps them.
import ctypes
assert ctypes.CDLL(None).sync_file_range(file, ctypes.c_int64(0), ctypes.c_int64(0), 7) == 0
with paused():
    patch(B / "flags", 1, b"b"), patch(B / "flags", 2 * count - 3, b"b")
stores.flush(), os.fsync(file)
assert (B / "flags").read_bytes() == b"ab" + b"a." * (count - 3) + b"aba."
"#,
    );
}

#[test]
fn a_conflict_drops_only_its_bytes_and_is_reported_everywhere() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    with_two_mounts(
        &at,
        r#"
(A / "d").mkdir()
one, two, other = create(A / "d/f"), create(A / "d/f"), create(A / "d/other")
mapped = create(A / "mapped")
os.write(mapped, b"." * 4096), os.fsync(mapped)
stores = mmap.mmap(mapped, 4096)
stores[:3] = b"aaa"
os.write(one, b"a" * MIB), os.write(other, b"kept")
with paused():
    patch(B / "d/f", 1000, b"bb"), patch(B / "mapped", 1, b"b")

subprocess.run(["true"], check=True)
fails(os.fsync, one), fails(os.close, two), os.fsync(one), os.fsync(other)
assert [subprocess.run(["sync", A / "d/f"]).returncode for _ in range(2)] == [1, 0]
assert (B / "d/f").read_bytes() == b"a" * 1000 + b"bb" + b"a" * (MIB - 1002)
assert (B / "d/other").read_bytes() == b"kept"
fails(stores.flush)
assert (B / "mapped").read_bytes()[:4] == b"aba."
"#,
    );
    run(
        &at,
        r#"
within 30 says 'node c1 has lost work.*"/d/f"' fb events
within 30 cmp $M/d/f /mnt/b/d/f
attach
refused 'f.* has lost writes' fb fs export demo /d file://$COLD/out/
test ! -e $COLD/out/f
setfattr -x user.forebay.incomplete $M/d/f
fb fs export demo /d file://$COLD/accepted/
cmp $M/d/f $COLD/accepted/f
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn files_survive_when_both_nodes_have_used_a_name() {
    let at = start();
    at.lab.expect_logged(provoked::CLIENT_OUTAGE);
    with_two_mounts(
        &at,
        r#"
(A / "d").mkdir(), (A / "d/result").write_text("result"), os.close(create(A / "d/result"))
(A / "d/out").mkdir(), (A / "d/out/copy").write_text("result"), (A / "d/result").unlink()
for name in "taken", "free": (A / "d/tmp").write_text(name), (A / "d/tmp").rename(A / "d" / name)
subprocess.run("echo one >>log", shell=True, cwd=A / "d", check=True)
with paused():
    (B / "d/out").mkdir(exist_ok=True), (B / "d/taken").touch()
    subprocess.run("echo two >>log", shell=True, cwd=B / "d", check=True)
synced = subprocess.run(["forebay", "local", "sync"]).returncode == 0
assert (B / "d/free").read_text() == "free" and "taken" in [path.read_text() for path in B.glob("d/taken*")]
assert sorted(line for path in B.glob("d/log*") for line in path.read_text().split()) == ["one", "two"]
[copy] = B.glob("d/out*/copy")
assert copy.read_text() == "result" and synced == (copy.parent.name == "out"), copy
"#,
    );
    at.check_sound().unwrap();
}

/// The outage lasts until the session is dormant, which takes six times `timeo`, and then for `more_secs`.
fn wait_through_outage(more_secs: u32) {
    let at = Mounted::start(2, &small()).unwrap();
    at.lab.expect_logged(provoked::CLIENT_PAUSE);
    at.lab.expect_logged(&["gave up a snapshot"]);
    let other = |script: &str| run_on(&at.cluster, at.client(1), script);
    at.cluster.unmount(at.client(0)).unwrap();
    at.cluster.mount_command(at.client(0), ",timeo=5").run().unwrap();
    other("noise $M/input 3M; mkdir $T/want; head -c 600000 /dev/urandom | split -b 3000 - $T/want/");
    run(
        &at,
        r#"
cp $T/want/aa $M/first; noise $T/want/large 20M; mkdir $M/d; touch $M/d/started
exec 3>>$M/log 4<$M/input; flock 3; echo before >&3
(
    cut_off; touch $T/cut
    cat <&4 >$T/read &
    tar -C $T --sort=name -c want | tar -C $M/d -x; wait $!; echo after >&3; forebay local sync; touch $T/done
) &>$T/said &
exec 3>&- 4<&-
"#,
    );
    other("within 30 test -e $T/cut; ls -lR $M >/dev/null");
    run(&at, "status=0; timeout 7 mkdir $M/killed || status=$?; test $status = 124");
    at.wait_status("the session is dormant", |status| !status["sessions"].to_string().contains("\"c1\"")).unwrap();
    // The length of the outage is the input of this test.
    other(&format!("refused 'node c1' fb fs snapshot create demo meanwhile; sleep {more_secs}; test ! -e $T/done"));
    run(&at, "mend");
    other(r#"(within 90 test -e $T/done) || fail "$(<$T/said)"; diff -r $T/want $M/d/want >&2; cmp $T/read $M/input"#);
    assert_eq!(other("cat $M/log"), "before\nafter\n");
    other("fb fs snapshot create demo later; diff -r $T/want $M/.snapshots/later/d/want >&2");
    at.check_sound().unwrap();
}

#[test]
fn a_hard_mount_waits_through_an_outage() {
    wait_through_outage(0);
}

#[test]
fn long_a_hard_mount_waits_while_a_switch_restarts() {
    wait_through_outage(150);
}

#[test]
fn a_node_works_without_its_link_to_any_one_host() {
    let at = Mounted::start(1, &ClusterSettings { shards: 6, ..small() }).unwrap();
    at.lab.expect_logged(provoked::CLIENT_PAUSE);
    run(
        &at,
        r#"
noise $T/want 2M
for host in ${HOSTS//,/ }; do
    remount; cut_off $host
    for dir in $M/$host-{1..12}; do mkdir $dir; dd if=$T/want of=$dir/f bs=1M conv=fsync status=none; done
    for file in $M/*/f; do cmp $T/want $file; done
    mend
done
"#,
    );
    at.check_sound().unwrap();
}

#[test]
fn long_a_paused_node_keeps_its_removed_files_under_new_leaders() {
    let mut at = start();
    at.lab.expect_logged(&[provoked::CLIENT_PAUSE, provoked::HOST_OUTAGE].concat());
    run(
        &at,
        r#"
noise $T/want 2M; cp $T/want $M/f; remount; mkfifo $T/go
exec 3<$M/f; rm $M/f; sync $M
(cat $T/go; cat <&3 >$T/read) &>/dev/null &
exec 3<&-; pkill -STOP -x forebay-client
"#,
    );
    at.cluster.restart(&["s1", "s2", "s3"]).unwrap();
    // A new leader looks for unused files after 45 s.
    run(&at, "sleep 60; pkill -CONT -x forebay-client; : >$T/go; within 60 cmp $T/want $T/read");
}

#[test]
fn long_a_killed_nodes_removed_file_blocks_no_detach_and_ends_with_its_session() {
    let at = crate::scenario::start();
    let script = r#"
attach; noise $M/file 200K; fb fs evict demo /file; killed=$(own_sessions)
exec 3<$M/file; rm $M/file; sync $M; pkill -KILL -x forebay-guard; pkill -KILL -x forebay-client; umount -l $M
has_chunks() { says "^$1" field 'any(host["chunks"] for host in j["hosts"])' status; }
within 100 has_chunks False; fb fs tier detach demo cold; within 30 has_chunks True
forebay-nodes expire $HOSTS $KEY $killed; within 100 has_chunks False
"#;
    run(&at, script);
}
