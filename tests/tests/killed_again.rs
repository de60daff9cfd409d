//! Programs that check what they have written, while storage hosts, or the client under them, are killed again and again, and
//! drives are damaged by hand.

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
/// Times that hosts, or the client, are killed.
const ROUNDS: usize = 4;

/// fio writes blocks in a random order, syncs some, and reads all back; again and again, until it is told to end. Says how often.
const FIO: &str = "cd /mnt/forebay; n=0
until [ -e /run/lab/shared/enough ]; do
    fio --name=verify --filename=verify.fio --rw=randwrite --bs=4k --size=16M --fsync=64 --verify=crc32c --verify_fatal=1 \
        --ioengine=psync --fallocate=none --output=/run/lab/shared/said || { cat /run/lab/shared/said; exit 1; }
    n=$((n + 1)); echo $n >/run/lab/shared/turns.new; mv /run/lab/shared/turns.new /run/lab/shared/turns
done";

/// The same, read only.
const FIO_AGAIN: &str = "cd /mnt/forebay; fio --name=verify --filename=verify.fio --rw=randwrite --bs=4k --size=16M \
    --verify=crc32c --verify_fatal=1 --verify_only --ioengine=psync --fallocate=none";

/// Blocks of the file that [`LEDGER`] writes.
const BLOCKS: u64 = 512;

/// Writes blocks that say where they are and when they were written, and into a ledger which of them are durable.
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

/// Waits until fio has been through so many times; fails where it has ended.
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

/// Blocks in which a bit is flipped, of a drive that is damaged that way.
const FLIPPED: usize = 24;
/// Bytes at the start of a drive that say which one it is: without them it is another drive.
const HEAD: u64 = 1 << 20;

/// Where a drive has blocks that were written to, behind its head.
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

/// Flips a bit in some blocks, whatever they are.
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

/// Cuts off the later half of what was written, and has zeros there, as a copy that was broken off would.
fn cut(drive: &Path) {
    let blocks = written(drive);
    let file = File::options().write(true).open(drive).unwrap();
    let size = file.metadata().unwrap().len();
    file.set_len(blocks[blocks.len() / 2]).unwrap();
    file.set_len(size).unwrap();
    file.sync_all().unwrap();
}

/// Has hosts look for what is damaged until there is nothing left.
fn restore(at: &Mounted) {
    wait::until("all damage is restored", SOON * 2, || {
        let scrub = at.cluster.forebay(at.client(0))?.arg("scrub").deadline(SOON).output()?;
        Ok(if scrub.status.success() { wait::Seen::Yes(()) } else { wait::Seen::NotYet(scrub.stdout + &scrub.stderr) })
    })
    .unwrap();
}

#[test]
fn long_fio_finds_what_it_wrote_while_hosts_are_killed_and_drives_damaged_again_and_again() {
    let mut at = Mounted::start(1, &ClusterSettings::default()).unwrap();
    at.lab.expect_logged(&[
        "chunk is damaged; it is restored from the others of its stripe",
        "a chunk is damaged",
        "chunks are not on their drive; they are restored",
        "the drive has lost what was durable",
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
        // The time that is under way and a whole one without them.
        wait_turns(&at, &fio, turns(&at) + 2);
        for (n, host) in killed.iter().enumerate() {
            let drive = at.cluster.drive(host);
            if (round / 2 + n) % 2 == 0 { flip(&drive, &mut numbers) } else { cut(&drive) }
        }
        at.cluster.restart(&killed).unwrap();
        at.cluster.wait_down(&[], SOON).unwrap();
        wait_turns(&at, &fio, turns(&at) + 1);
        // The next ones are others, and more at a time than two is more than the code promises.
        restore(&at);
    }
    std::fs::write(at.lab.shared().join("enough"), "").unwrap();
    assert!(fio.wait(SOON).unwrap().success(), "{}", std::fs::read_to_string(&log).unwrap());
    at.remount(0).unwrap();
    at.client(0).shell(&User::root(), FIO_AGAIN).unwrap();
    at.check_sound().unwrap();
}

/// What the ledger says of each block: the last turn that was durable.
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

/// Every block is as it was written, whole, in the turn that the ledger says or later; the last turn seen.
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
        let same = block.chunks_exact(16).all(|pair| pair == &block[..16]);
        assert!(same && word(0) == place, "block {place} is not as anybody wrote it");
        assert!(turn >= wanted, "block {place} is of turn {turn}, that of turn {wanted} was durable");
        last = last.max(turn);
    }
    last
}

#[test]
fn long_what_was_synced_is_there_whenever_the_client_is_killed() {
    let at = Mounted::start(1, &ClusterSettings::default()).unwrap();
    let node = at.client(0).clone();
    let mut turn = 0;
    for round in 0..ROUNDS {
        let before = ledger(&at).values().copied().max().unwrap_or(0);
        let log = node.log_path("ledger");
        let writer = node.command("python3").args(["-c", LEDGER, &turn.to_string()]).spawn(&log).unwrap();
        // In the middle of something, a different one each time.
        let wanted = before + 200 + round as u64 * 37;
        wait::until("enough is durable", SOON, || {
            let now = ledger(&at).values().copied().max().unwrap_or(0);
            Ok(if now >= wanted { wait::Seen::Yes(()) } else { wait::Seen::NotYet(format!("{now} of {wanted} turns")) })
        })
        .unwrap();
        node.shell(&User::root(), "pkill -9 -x forebay-client").unwrap();
        assert!(!writer.wait(SOON).unwrap().success(), "it writes without a client");
        node.command("umount").args(["-l", MOUNT]).deadline(SOON).run().unwrap();
        at.cluster.mount(&node).unwrap();
        turn = check_ledger(&at).max(ledger(&at).values().copied().max().unwrap_or(0));
    }
    at.check_sound().unwrap();
}
