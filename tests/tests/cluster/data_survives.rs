//! Data survives dead hosts, corrupted drives and full drives.

use std::collections::HashSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use forebay_tests::demo::dataset::Numbers;
use forebay_tests::{ClusterSettings, Daemon, Mounted, Node, User, wait};
use nix::sys::signal::Signal;

const SOON: Duration = Duration::from_secs(90);
/// The two hosts on which these tests inject faults.
const DATA_HOSTS: [&str; 2] = ["s5", "s6"];

/// Runs `script` in the background as alice, in her directory on the mount.
fn in_background(at: &Mounted, place: usize, name: &str, script: &str) -> Daemon {
    at.run(place, "true").unwrap();
    let script = format!("cd /mnt/forebay/alice && {{ {script}\n}}");
    let recipe =
        move |node: &Node| Ok(node.command("/bin/bash").args(["-euo", "pipefail", "-c", &script]).user(&User::alice()));
    Daemon::start(at.client(place), name, recipe).unwrap()
}

fn assert_ends_well(daemon: &Daemon) {
    let ended = wait::until("it has ended", SOON, || {
        Ok(if daemon.runs()? { wait::Seen::NotYet(daemon.log_end()) } else { wait::Seen::Yes(()) })
    });
    ended.unwrap();
    assert!(daemon.log_text().ends_with("all well\n"), "{}", daemon.log_text());
}

#[test]
fn two_hosts_die_during_writes_and_reads() {
    let mut at = Mounted::start(2, &ClusterSettings::default()).unwrap();
    let shared = at.lab.shared();
    // Write files while the hosts die. Each file is synced, so none may be lost or corrupt afterwards.
    let write = "i=0
        until [ -e /run/lab/shared/killed ] && [ -e /run/lab/shared/more ]; do
            i=$((i + 1)); [ -e /run/lab/shared/killed ] && touch /run/lab/shared/more
            head -c $((1000000 + i * 70001)) /dev/urandom >f$i; sync f$i
            [ $i -lt 3 ] || touch /run/lab/shared/writing
        done
        sha256sum f* >/run/lab/shared/sums; wc -l </run/lab/shared/sums; echo all well";
    let writer = in_background(&at, 0, "writer", write);
    writer.wait_ready(SOON, || shared.join("writing").exists()).unwrap();
    at.cluster.kill(&DATA_HOSTS).unwrap();
    std::fs::write(shared.join("killed"), "").unwrap();
    assert_ends_well(&writer);
    let check = "sha256sum -c --quiet /run/lab/shared/sums";
    at.run(1, check).unwrap();
    at.cluster.restart(&DATA_HOSTS).unwrap();
    at.cluster.wait_down(&[], SOON).unwrap();
    // With empty caches all data comes from the drives: first from all six hosts, then from four.
    at.remount(1).unwrap();
    let read = "n=0
        while read -r line; do
            echo \"$line\" | sha256sum -c --quiet -; n=$((n + 1))
            if [ $n = 2 ]; then touch /run/lab/shared/reading; until [ -e /run/lab/shared/killed-again ]; do sleep 0.05; done; fi
        done </run/lab/shared/sums
        [ $n -ge 4 ]; echo all well";
    let reader = in_background(&at, 1, "reader", read);
    reader.wait_ready(SOON, || shared.join("reading").exists()).unwrap();
    at.cluster.kill(&DATA_HOSTS).unwrap();
    std::fs::write(shared.join("killed-again"), "").unwrap();
    assert_ends_well(&reader);
    at.remount(1).unwrap();
    at.run(1, check).unwrap();
    at.cluster.wait_down(&DATA_HOSTS, SOON).unwrap();
    let said = at.cluster.forebay(at.client(0)).unwrap().arg("status").run().unwrap();
    assert!(said.contains("DOWN") && said.contains("s5, s6"), "{said}");
    at.cluster.restart(&DATA_HOSTS).unwrap();
    at.check_sound().unwrap();
}

/// Reads a file with a cold page cache in three patterns: strided (which is prefetched), random and sequential.
const READ_EACH_WAY: &str = r#"python3 - <<'END'
import hashlib, os, random
fd = os.open("big", os.O_RDONLY)
size, record = os.fstat(fd).st_size, 16384
def digest(places):
    parts = [os.pread(fd, record, at) for at in places]
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    return hashlib.sha256(b"".join(parts)).hexdigest()
print(digest(range(0, size, 1 << 20)), digest(random.Random(7).choices(range(size), k=200)), digest(range(0, size, record)))
END"#;

#[test]
fn reads_and_prefetch_work_while_two_hosts_hang() {
    let mut at = Mounted::start(2, &ClusterSettings::default()).unwrap();
    // The leader of the cluster group logs this warning when it resumes.
    at.lab.expect_logged(&["this host stalled"]);
    at.run(0, "head -c 48000000 /dev/urandom >big; sync big").unwrap();
    let before = at.run(0, READ_EACH_WAY).unwrap();
    for host in DATA_HOSTS {
        // A stopped daemon's socket still accepts connections and requests, but it never replies.
        at.cluster.daemon(host).signal(Signal::SIGSTOP).unwrap();
    }
    let meanwhile = at.run(1, READ_EACH_WAY);
    for host in DATA_HOSTS {
        at.cluster.daemon(host).signal(Signal::SIGCONT).unwrap();
    }
    assert_eq!(meanwhile.unwrap(), before);
    at.cluster.wait_down(&[], SOON).unwrap();
    at.check_sound().unwrap();
}

/// Writes and syncs files of several sizes, and keeps them open so that `close` cannot be what made them durable.
const SYNC_AND_HOLD: &str = r#"python3 - <<'END'
import hashlib, os, time
sums, held = [], []
for n, size in enumerate((100, 20_000, 3_000_000)):
    for sync in (os.fsync, os.fdatasync):
        name, data = f"{n}-{sync.__name__}", os.urandom(size)
        fd = os.open(name, os.O_CREAT | os.O_EXCL | os.O_WRONLY)
        held.append(fd)
        view = memoryview(data)
        while view:
            view = view[os.write(fd, view):]
        sync(fd)
        sums.append(f"{hashlib.sha256(data).hexdigest()}  {name}\n")
# Appends go past the kernel's pages, and it asks for no sync of them.
held.append(os.open("log", os.O_CREAT | os.O_WRONLY | os.O_APPEND | os.O_DSYNC))
os.write(held[-1], b"line")
sums.append(hashlib.sha256(b"line").hexdigest() + "  log\n")
with open("/run/lab/shared/sums", "w") as f:
    f.writelines(sums)
open("/run/lab/shared/synced", "w").close()
while True:
    time.sleep(1)
END"#;

#[test]
fn synced_data_survives_a_client_kill_with_open_files() {
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    let holder = in_background(&at, 0, "holder", SYNC_AND_HOLD);
    holder.wait_ready(SOON, || at.lab.shared().join("synced").exists()).unwrap();
    at.client(0).shell(&User::root(), "pkill -9 -x forebay-guard; pkill -9 -x forebay-client").unwrap();
    at.run(1, "ls | wc -l | grep -qx 7 && sha256sum -c --quiet /run/lab/shared/sums").unwrap();
    at.check_sound().unwrap();
}

/// Keeps the mount busy until a call fails, and notes each file that it has closed.
const WRITE_UNTIL_REFUSED: &str = r#"exec python3 - <<'END'
import itertools
closed = open("/run/lab/shared/closed", "w", buffering=1)
try:
    for n in itertools.count():
        with open(str(n), "w") as file: print(n, file=file)
        print(n, file=closed)
except OSError: pass
END"#;

/// As at a shutdown, where jobs outlive `slurmd`.
#[test]
fn closed_files_survive_sigterm_to_a_busy_client() {
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&["mount is still in use"]);
    let writer = in_background(&at, 0, "writer", WRITE_UNTIL_REFUSED);
    writer.wait_ready(SOON, || at.lab.shared().join("closed").metadata().is_ok_and(|file| file.len() > 0)).unwrap();
    let pid = at.local_status(0).unwrap()["pid"].clone();
    at.client(0)
        .shell(&User::root(), &format!("kill {pid}; while [ -e /proc/{pid}/exe ]; do sleep 0.1; done"))
        .unwrap();
    wait::until_true("the writer has failed", SOON, || !writer.runs().unwrap()).unwrap();
    at.run(1, "xargs cat </run/lab/shared/closed | cmp - /run/lab/shared/closed").unwrap();
    at.check_sound().unwrap();
}

/// Creates, renames and removes entries, and syncs only their directory.
const SYNC_FOLDER: &str = r#"exec python3 - <<'END'
import os, time
os.makedirs("names/deep")
for n in range(300): os.close(os.open(f"names/f{n}", os.O_CREAT | os.O_WRONLY))
for n in range(0, 300, 3): os.rename(f"names/f{n}", f"names/deep/r{n}")
for n in range(1, 300, 3): os.unlink(f"names/f{n}")
folder = os.open("names", os.O_RDONLY | os.O_DIRECTORY)
os.fsync(folder)
open("/run/lab/shared/synced", "w").close()
# It has the folder open until it is killed.
while True: time.sleep(1)
END"#;

/// The client is killed too soon for background write-back to have sent anything, so only the `fsync` can explain a
/// pass.
#[test]
fn synced_directory_survives_a_client_kill() {
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    let holder = in_background(&at, 0, "holder", SYNC_FOLDER);
    holder.wait_ready(SOON, || at.lab.shared().join("synced").exists()).unwrap();
    at.client(0).shell(&User::root(), "pkill -9 -x forebay-guard; pkill -9 -x forebay-client").unwrap();
    let look =
        "ls names | grep -c ^f; ls names/deep | wc -l; ls names/f2 names/f299 names/deep/r0 names/deep/r297 | wc -l";
    assert_eq!(at.run(1, look).unwrap(), "100\n100\n4\n");
}

/// Flips one bit in each of up to `at_most` 64 KiB regions of a drive that hold part of `contents`. Returns the number
/// flipped.
fn flip_bits(drive: &Path, contents: &[u8], at_most: usize) -> usize {
    const PIECE: usize = 64 << 10;
    let word = |at: &[u8]| u64::from_le_bytes(at[..8].try_into().unwrap());
    // Search for one word from the middle of each 4 KiB block of the file, which works for any on-disk layout.
    let wanted: HashSet<u64> = contents.as_chunks::<4096>().0.iter().map(|block| word(&block[2000..])).collect();
    let file = File::options().read(true).write(true).open(drive).unwrap();
    let (size, mut flipped) = (file.metadata().unwrap().len(), 0);
    let (mut piece, zeros) = (vec![0; PIECE + 7], vec![0; PIECE + 7]);
    for offset in (0..size).step_by(PIECE) {
        let length = file.read_at(&mut piece, offset).unwrap();
        if flipped == at_most {
            break;
        }
        if piece[..length] == zeros[..length] {
            continue;
        }
        let found = (0..length.saturating_sub(7)).find(|&at| wanted.contains(&word(&piece[at..])));
        if let Some(place) = found {
            file.write_all_at(&[piece[place] ^ 0x10], offset + place as u64).unwrap();
            flipped += 1;
        }
    }
    file.sync_all().unwrap();
    flipped
}

#[test]
fn flipped_bit_is_reported_and_served_from_parity() {
    let mut at = Mounted::start(2, &ClusterSettings { drive_mib: 1024, ..ClusterSettings::default() }).unwrap();
    let mut contents = Vec::new();
    let mut numbers = Numbers(11);
    while contents.len() < 8 << 20 {
        contents.extend_from_slice(&numbers.draw().to_le_bytes());
    }
    std::fs::write(at.path(0, "precious").unwrap(), &contents).unwrap();
    at.cluster.unmount(at.client(0)).unwrap();
    let flipped: usize = DATA_HOSTS.iter().map(|host| flip_bits(&at.cluster.drive(host), &contents, 3)).sum();
    assert!(
        flipped > 0,
        "no drive of {DATA_HOSTS:?} holds a block of the file in plain: the test has to look elsewhere"
    );
    assert_eq!(at.corrupt_chunks().unwrap(), 0);
    at.lab.expect_logged(&["chunk is damaged; it will be rebuilt from the rest of its stripe", "a chunk is damaged"]);
    // Avoid `assert_eq!`, which would print 8 MiB of numbers on failure.
    assert!(std::fs::read(at.path(1, "precious").unwrap()).unwrap() == contents, "wrong bytes were served");
    at.wait_status("the damage is reported", |status| {
        let drives = status["drives"].as_array().cloned().unwrap_or_default();
        drives.iter().any(|drive| drive["corrupt_chunks"].as_u64() > Some(0))
    })
    .unwrap();
    let said = at.cluster.forebay(at.client(0)).unwrap().arg("status").run().unwrap();
    assert!(said.contains("CORRUPT"), "{said}");
    // A scrub finds the corruption that no read hit. The next scrub finds nothing.
    let scrub = |at: &Mounted| at.cluster.forebay(at.client(0)).unwrap().arg("scrub").deadline(SOON).output().unwrap();
    let first = scrub(&at);
    assert!(first.status.code() <= Some(1), "{}", first.stdout + &first.stderr);
    at.wait_status("everything is restored", |status| status["redundancy"]["whole"] == true).unwrap();
    let second = scrub(&at);
    let said = second.stdout + &second.stderr;
    assert!(second.status.code() == Some(0) && said.contains("DAMAGED"), "{said}");
    at.cluster.kill(&["s1", "s2"]).unwrap();
    at.cluster.wait_down(&["s1", "s2"], SOON).unwrap();
    at.cluster.unmount(at.client(1)).unwrap();
    at.cluster.mount(at.client(1)).unwrap();
    assert!(std::fs::read(at.path(1, "precious").unwrap()).unwrap() == contents, "the rebuilt data differs");
    at.cluster.restart(&["s1", "s2"]).unwrap();
    at.check_sound().unwrap();
}

#[test]
fn truncated_drive_is_reported_and_loses_no_data() {
    let mut at = Mounted::start(1, &ClusterSettings { drive_mib: 1024, ..ClusterSettings::default() }).unwrap();
    at.run(0, "head -c 20000000 /dev/urandom >big; mkdir d; for i in $(seq 50); do echo $i >d/$i; done; sync -f .")
        .unwrap();
    at.run(0, "find . -type f | xargs sha256sum >/run/lab/shared/sums").unwrap();
    at.lab.expect_logged(&["drive cannot be used; its chunks are served from parity"]);
    at.cluster.kill(&["s6"]).unwrap();
    let drive = at.cluster.drive("s6");
    File::options().write(true).open(&drive).unwrap().set_len(300 << 20).unwrap();
    let daemon = at.cluster.daemon("s6");
    daemon.restart().unwrap();
    // The daemon may refuse to start or run without that drive. Either way it must log the problem and the fix.
    daemon
        .wait_ready(SOON, || daemon.log_text().contains("drive0") && daemon.log_text().contains("truncated"))
        .or_else(|error| if error.to_string().contains("truncated") { Ok(()) } else { Err(error) })
        .unwrap();
    let said = daemon.log_text();
    assert!(said.contains("drive0") && said.contains("parity"), "{said}");
    at.remount(0).unwrap();
    at.run(0, "sha256sum -c --quiet /run/lab/shared/sums; echo more >more; sync more; cat more").unwrap();
}

#[test]
fn full_filesystem_returns_enospc_until_a_delete() {
    let at = Mounted::start(1, &ClusterSettings { drive_mib: 96, ..ClusterSettings::default() }).unwrap();
    at.run(0, "echo precious >precious; sync precious; head -c 3000000 /dev/urandom >kept; sync kept; sha256sum precious kept >/run/lab/shared/sums").unwrap();
    at.lab.expect_logged(&["write-back failed, will be tried again"]);
    let fill = "n=0; while [ $n -lt 80 ]; do n=$((n + 1))
        head -c 20000000 /dev/urandom 2>/dev/null | dd of=fill$n bs=1M conv=fsync iflag=fullblock 2>/tmp/said || { cat /tmp/said; exit 0; }
        done; echo never full; df .";
    let said = at.run(0, fill).unwrap();
    assert!(said.contains("No space left on device"), "{said}");
    at.run(0, "sha256sum -c --quiet /run/lab/shared/sums; ls >/dev/null; rm fill*").unwrap();
    // Space is freed once the drives have erased the deleted data.
    wait::until("space is free again", SOON, || {
        let again =
            at.run(0, "head -c 20000000 /dev/zero | dd of=again bs=1M conv=fsync iflag=fullblock 2>&1 || rm -f again")?;
        Ok(if again.contains("No space") { wait::Seen::NotYet(again) } else { wait::Seen::Yes(()) })
    })
    .unwrap();
    at.remount(0).unwrap();
    at.run(0, "sha256sum -c --quiet /run/lab/shared/sums; cmp again <(head -c 20000000 /dev/zero)").unwrap();
    at.check_sound().unwrap();
}
