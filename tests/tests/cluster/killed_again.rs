//! Self-verifying workloads that run while storage hosts or their client are killed repeatedly and drives are
//! corrupted.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use forebay_tests::cluster::MOUNT;
use forebay_tests::demo::dataset::Numbers;
use forebay_tests::node::NodeChild;
use forebay_tests::{ClusterSettings, LabError, Mounted, User, wait};

const SOON: Duration = Duration::from_secs(120);
/// Number of rounds in which hosts or the client are killed.
const ROUNDS: usize = 4;

/// Runs fio in a loop until the stop file appears, and records the pass count. Each pass writes blocks in random order,
/// syncs periodically and verifies them all.
const FIO: &str = "cd /mnt/forebay; n=0
until [ -e /run/lab/shared/enough ]; do
    fio --name=verify --filename=verify.fio --rw=randwrite --bs=4k --size=16M --fsync=64 --verify=crc32c --verify_fatal=1 \
        --ioengine=psync --fallocate=none --output=/run/lab/shared/said || { cat /run/lab/shared/said; exit 1; }
    n=$((n + 1)); echo $n >/run/lab/shared/turns.new; mv /run/lab/shared/turns.new /run/lab/shared/turns
done";

/// Verifies the same file without writing.
const FIO_AGAIN: &str = "cd /mnt/forebay; fio --name=verify --filename=verify.fio --rw=randwrite --bs=4k --size=16M \
    --verify=crc32c --verify_fatal=1 --verify_only --ioengine=psync --fallocate=none";

/// Number of blocks in the file that [`LEDGER`] writes.
const BLOCKS: u64 = 512;

/// Writes blocks stamped with their position and a sequence number, and records the synced ones in a ledger.
const LEDGER: &str = "
import os, random, struct, sys
turn = int(sys.argv[1])
f = os.open('/mnt/forebay/ledger.bin', os.O_RDWR | os.O_CREAT)
ledger = open('/run/lab/shared/ledger', 'a')
while True:
    written = []
    for _ in range(random.randrange(1, 24)):
        turn += 1
        place = random.randrange(512)
        os.pwrite(f, struct.pack('<QQ', place, turn) * 256, place * 4096)
        written.append((place, turn))
    os.fsync(f)
    for place, turn in written:
        ledger.write(f'{place} {turn}\\n')
    ledger.flush()
";

fn turns(at: &Mounted) -> usize {
    let told = std::fs::read_to_string(at.lab.shared().join("turns")).unwrap_or_default();
    told.trim().parse().unwrap_or(0)
}

/// Waits until fio has completed `wanted` passes. Fails if fio has exited.
fn wait_turns(at: &Mounted, fio: &NodeChild, wanted: usize) {
    wait::until("fio has read what it has written", SOON, || {
        if let Some(status) = fio.ended()? {
            let said = std::fs::read_to_string(at.client(0).log_path("fio")).unwrap_or_default();
            return Err(LabError::Lab(format!("fio has ended, {status}: {said}")));
        }
        let turns = turns(at);
        Ok(if turns >= wanted { wait::Seen::Yes(()) } else { wait::Seen::NotYet(format!("{turns} of {wanted} times")) })
    })
    .unwrap();
}

/// Number of bits that [`flip`] flips on a drive.
const FLIPPED: usize = 24;
/// Size of the drive's header, which is left intact: it identifies the drive, which would otherwise count as a
/// different one.
const HEAD: u64 = 1 << 20;

/// The offsets of a drive's non-zero blocks after its header.
fn written(drive: &Path) -> Vec<u64> {
    let file = File::open(drive).unwrap();
    let (size, mut piece, mut blocks) = (file.metadata().unwrap().len(), vec![0; 1 << 20], Vec::new());
    for offset in (HEAD..size).step_by(piece.len()) {
        let read = file.read_at(&mut piece, offset).unwrap();
        let in_use = piece[..read].chunks(4096).zip((offset..).step_by(4096));
        blocks.extend(in_use.filter(|(block, _)| block.iter().any(|byte| *byte != 0)).map(|(_, at)| at));
    }
    blocks
}

/// Flips one bit each in randomly chosen non-zero blocks, whatever they hold.
fn flip(drive: &Path, numbers: &mut Numbers) {
    let (blocks, file) = (written(drive), File::options().read(true).write(true).open(drive).unwrap());
    for _ in 0..FLIPPED {
        let at = blocks[numbers.draw() as usize % blocks.len()] + numbers.draw() % 4096;
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        file.write_all_at(&[byte[0] ^ 1 << (numbers.draw() % 8)], at).unwrap();
    }
    file.sync_all().unwrap();
}

/// Zeroes the later half of the written blocks, as an interrupted copy would.
fn cut(drive: &Path) {
    let blocks = written(drive);
    let file = File::options().write(true).open(drive).unwrap();
    let size = file.metadata().unwrap().len();
    file.set_len(blocks[blocks.len() / 2]).unwrap();
    file.set_len(size).unwrap();
    file.sync_all().unwrap();
}

/// Runs scrubs until one finds no corruption.
fn restore(at: &Mounted) {
    wait::until("all damage is restored", SOON * 2, || {
        let scrub = at.cluster.forebay(at.client(0))?.arg("scrub").deadline(SOON).output()?;
        Ok(if scrub.status.success() { wait::Seen::Yes(()) } else { wait::Seen::NotYet(scrub.stdout + &scrub.stderr) })
    })
    .unwrap();
}

#[test]
fn long_fio_verifies_despite_host_kills_and_corruption() {
    let mut at = Mounted::start(1, &ClusterSettings::default()).unwrap();
    at.lab.expect_logged(&[
        "chunk is damaged; it will be rebuilt from the rest of its stripe",
        "a chunk is damaged",
        "chunks are missing from their drive; they will be rebuilt",
        "the drive has lost durable data",
    ]);
    let log = at.client(0).log_path("fio");
    let fio = at.client(0).command("/bin/bash").args(["-euc", FIO]).spawn(&log).unwrap();
    let mut numbers = Numbers(std::process::id().into());
    eprintln!("hosts are drawn from {}", std::process::id());
    wait_turns(&at, &fio, 1);
    for round in 0..ROUNDS {
        let mut names = at.cluster.names();
        let mut killed: Vec<String> = Vec::new();
        for _ in 0..=round % 2 {
            killed.push(names.remove(numbers.draw() as usize % names.len()));
        }
        killed.sort();
        let killed: Vec<&str> = killed.iter().map(String::as_str).collect();
        eprintln!("round {round}: {killed:?} are killed");
        at.cluster.kill(&killed).unwrap();
        // Wait for the current pass and one full pass without these hosts.
        wait_turns(&at, &fio, turns(&at) + 2);
        for (n, host) in killed.iter().enumerate() {
            let drive = at.cluster.drive(host);
            if (round / 2 + n) % 2 == 0 { flip(&drive, &mut numbers) } else { cut(&drive) }
        }
        at.cluster.restart(&killed).unwrap();
        at.cluster.wait_down(&[], SOON).unwrap();
        wait_turns(&at, &fio, turns(&at) + 1);
        // Repair first: the next round damages other hosts, and the code tolerates only two failures at a time.
        restore(&at);
    }
    std::fs::write(at.lab.shared().join("enough"), "").unwrap();
    assert!(fio.wait(SOON).unwrap().success(), "{}", std::fs::read_to_string(&log).unwrap());
    at.remount(0).unwrap();
    at.client(0).shell(&User::root(), FIO_AGAIN).unwrap();
    at.check_sound().unwrap();
}

/// The last durable sequence number of each block, according to the ledger.
fn ledger(at: &Mounted) -> BTreeMap<u64, u64> {
    let told = std::fs::read_to_string(at.lab.shared().join("ledger")).unwrap_or_default();
    // The last line may have been cut short.
    let whole = told.rsplit_once('\n').map_or("", |(whole, _)| whole);
    whole
        .lines()
        .map(|line| {
            let (place, turn) = line.split_once(' ').unwrap();
            (place.parse().unwrap(), turn.parse().unwrap())
        })
        .collect()
}

/// Checks that no block is torn or older than the ledger says. Returns the highest sequence number found.
fn check_ledger(at: &Mounted) -> u64 {
    let found = std::fs::read(at.path(0, "ledger.bin").unwrap()).unwrap();
    let durable = ledger(at);
    let mut last = 0;
    for place in 0..BLOCKS {
        let start = (place * 4096) as usize;
        let block = found.get(start..start + 4096).unwrap_or_default();
        let word = |at: usize| u64::from_le_bytes(block[at..at + 8].try_into().unwrap());
        let wanted = durable.get(&place).copied().unwrap_or(0);
        if block.iter().all(|byte| *byte == 0) {
            assert_eq!(wanted, 0, "block {place}, which was durable, is not there");
            continue;
        }
        let turn = word(8);
        let same = block.as_chunks::<16>().0.iter().all(|pair| *pair == block[..16]);
        assert!(same && word(0) == place, "block {place} matches no write");
        assert!(turn >= wanted, "block {place} is of turn {turn}, that of turn {wanted} was durable");
        last = last.max(turn);
    }
    last
}

#[test]
fn long_synced_data_survives_repeated_client_kills() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    let node = at.client(0).clone();
    let mut turn = 0;
    for round in 0..ROUNDS {
        let before = ledger(&at).values().copied().max().unwrap_or(0);
        let log = node.log_path("ledger");
        let writer = node.command("python3").args(["-c", LEDGER, &turn.to_string()]).spawn(&log).unwrap();
        // Kill the client mid-workload, at a different point in each round.
        let wanted = before + 200 + round as u64 * 37;
        wait::until("enough is durable", SOON, || {
            let now = ledger(&at).values().copied().max().unwrap_or(0);
            Ok(if now >= wanted { wait::Seen::Yes(()) } else { wait::Seen::NotYet(format!("{now} of {wanted} turns")) })
        })
        .unwrap();
        // The guard would store what `fsync` had left out. `umount -f` aborts the connection in its place.
        let kill = format!("pkill -9 -x forebay-guard; pkill -9 -x forebay-client; umount -fl {MOUNT}");
        node.shell(&User::root(), &kill).unwrap();
        assert!(!writer.wait(SOON).unwrap().success(), "it writes without a client");
        at.cluster.mount(&node).unwrap();
        turn = check_ledger(&at).max(ledger(&at).values().copied().max().unwrap_or(0));
    }
    at.check_sound().unwrap();
}
