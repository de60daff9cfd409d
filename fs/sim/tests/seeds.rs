//! Simulator runs: seeds that once found a bug, a fixed range of seeds, and fresh seeds for `tests/run --long`.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use forebay_sim::{
    Outcome, run, run_killed, run_lookups, run_names, run_reservations, run_shared_file, run_snapshots, run_unoffered,
    run_unsplit, run_unwritten, run_wrong_clocks,
};

/// Prints the command that replays a failure, whether an invariant was violated or a core panicked.
struct Replay(u64, &'static str);

impl Drop for Replay {
    fn drop(&mut self) {
        let Self(seed, test) = self;
        if std::thread::panicking() {
            eprintln!("to replay: FOREBAY_SIM_SEED={seed} cargo test -p forebay-sim {test}");
        }
    }
}

fn check(seed: u64) -> u64 {
    let _replay = Replay(seed, "long_fresh_seeds_of_names");
    clean(seed, run(seed, None))
}

/// Replays a seed with undelegated namespace operations only.
fn check_names(seed: u64) {
    clean(seed, run_names(seed));
}

/// Replays a seed without directory splits.
fn check_unsplit(seed: u64) {
    clean(seed, run_unsplit(seed));
}

/// Replays a seed without lease offers.
fn check_unoffered(seed: u64) {
    clean(seed, run_unoffered(seed));
}

/// Replays a seed without file writes.
fn check_unwritten(seed: u64) {
    clean(seed, run_unwritten(seed));
}

/// The longest that a shard's operations may pause when its leader is killed, in virtual milliseconds.
const FAILOVER_MS: u64 = 3_000;

#[test]
fn operations_go_on_soon_where_only_daemons_are_killed() {
    operations_go_on_soon(1..=3);
}

#[test]
fn long_operations_go_on_soon_with_more_seeds() {
    operations_go_on_soon(4..=10);
}

fn operations_go_on_soon(seeds: std::ops::RangeInclusive<u64>) {
    for seed in seeds {
        let _replay = Replay(seed, "operations_go_on_soon_where_only_daemons_are_killed");
        let outcome = run_killed(seed);
        let longest_ms = outcome.longest_ms;
        assert!(longest_ms <= FAILOVER_MS, "seed {seed}: one took {longest_ms} ms");
        clean(seed, outcome);
    }
}

#[test]
fn wall_clocks_may_be_an_hour_wrong() {
    for seed in 1..=4 {
        let _replay = Replay(seed, "wall_clocks_may_be_an_hour_wrong");
        clean(seed, run_wrong_clocks(seed));
    }
}

#[test]
fn logged_reservations_are_coherent() {
    let mut logged = 0;
    for seed in 1..=6 {
        let _replay = Replay(seed, "logged_reservations_are_coherent");
        let outcome = run_reservations(seed);
        logged += outcome.logged_reservations;
        clean(seed, outcome);
    }
    assert!(logged > 0, "no reservation ran in a delegated directory");
}

#[test]
fn prefetched_names_are_coherent() {
    let mut used = 0;
    for seed in 1..=6 {
        let _replay = Replay(seed, "prefetched_names_are_coherent");
        let outcome = run_lookups(seed);
        used += outcome.prefetched_names;
        clean(seed, outcome);
    }
    assert!(used > 0, "no lookup used a prefetched entry");
}

#[test]
fn range_leases_are_coherent_under_faults() {
    let (mut buffered, mut reclaimed) = (0, 0);
    for seed in 1..=8 {
        let _replay = Replay(seed, "range_leases_are_coherent_under_faults");
        let outcome = run_shared_file(seed, None);
        buffered += outcome.range_writes;
        reclaimed += outcome.reclaimed_range_writes;
        clean(seed, outcome);
    }
    assert!(buffered >= 100 && reclaimed > 0, "{buffered} writes under range leases, {reclaimed} reclaimed");
}

fn clean(seed: u64, outcome: Outcome) -> u64 {
    let all: Vec<String> = outcome.violations.iter().take(10).map(ToString::to_string).collect();
    assert!(all.is_empty(), "seed {seed}: {}\n{}", all.join("\n"), outcome.profile);
    outcome.digest
}

#[test]
fn same_seed_same_digest() {
    for seed in [1, 2, 3] {
        assert_eq!(check(seed), check(seed), "seed {seed}");
    }
    assert_ne!(check(1), check(2));
}

/// A change that awaited a revocation must not be answered in a later term of the same host, or its originator keeps
/// stale state.
#[test]
fn seed_13536946734088968045() {
    check_unoffered(13_536_946_734_088_968_045);
}

/// A new file's lease is revoked before its grant arrives. The client must flush before releasing it.
#[test]
fn seed_14182743802619482781() {
    check_unoffered(14_182_743_802_619_482_781);
}

/// A listing must not combine a prefetched page with later pages from the shard: an exchanged name would appear twice.
#[test]
fn seed_3988463904968792783() {
    check_unoffered(3_988_463_904_968_792_783);
}

/// A name that a create only found must not be cached under an older version of its directory, whose listing lacks it.
#[test]
fn seed_1759623295361201846() {
    check_unoffered(1_759_623_295_361_201_846);
}

/// A batch's reply overtakes a registration's reply, which does not know the batch's inodes. Their leases are not lost.
#[test]
fn seed_290593233081317481() {
    check_unoffered(290_593_233_081_317_481);
}

/// Two fallback creates in a delegated directory are answered out of order. The newer attributes must win.
#[test]
fn seed_4270411885731497031() {
    check_unoffered(4_270_411_885_731_497_031);
}

/// A step's `Busy` reply for a locked name must not be taken for "not done yet" and retried forever.
#[test]
fn seed_1() {
    check_names(1);
}

/// Attributes in a late reply must count once the directory is cached again, or the client misses its own change.
#[test]
fn seed_123() {
    check_names(123);
}

/// A leader whose transfer target crashed must not keep leading without confirmations.
#[test]
fn seed_184() {
    check_names(184);
}

/// A late reply to a create must not cache a name that others have since removed.
#[test]
fn seed_208() {
    check_names(208);
}

/// A registration that arrives after a newer one must not drop leases that the session still uses.
#[test]
fn seed_324() {
    check_names(324);
}

/// A repeated reply must again report what the mutation changed in its own client's cache.
#[test]
fn seed_10142232301200837244() {
    check_names(10_142_232_301_200_837_244);
}

/// A client that registers late must not reclaim a lock that another client took and released meanwhile.
#[test]
fn seed_2() {
    check_unsplit(2);
}

/// A directory must not be delegated while the client's own change to it is in flight, or the local tree misses it.
#[test]
fn seed_26() {
    check_unsplit(26);
}

/// A client that removed a file locally must not ask the shard about it before the removal is sent.
#[test]
fn seed_51() {
    check_unsplit(51);
}

/// A non-exclusive create that finds a directory delegated to another client must wait for that client's changes.
#[test]
fn seed_36() {
    check_unsplit(36);
}

/// A batch lost with its delegation must not be applied after the directory is delegated again.
#[test]
fn seed_22() {
    check_unsplit(22);
}

/// A client that removed its own directory must not accept a delegation of it from a shard that does not know yet.
#[test]
fn seed_1469() {
    check_unsplit(1_469);
}

/// A delegation's reply arrives after the client created a name in that directory through the shard.
#[test]
fn seed_1506() {
    check_unsplit(1_506);
}

/// A lookup of the client's own delegated directory must not return attributes older than its local changes.
#[test]
fn seed_309() {
    check_unsplit(309);
}

/// A clock that rounds a delay down must not wake a client too early, forever.
#[test]
fn seed_15() {
    check_unsplit(15);
}

/// A call that waits for a directory across a loss and regain of leadership must not use the new, empty lease table.
#[test]
fn seed_1000769() {
    check_unsplit(1_000_769);
}

/// A former leader must stop waiting for a delegation's release, instead of answering "not yet" forever.
#[test]
fn seed_9000000000018() {
    check_unsplit(9_000_000_000_018);
}

/// Renaming one link of a file onto another does nothing, so the client must not cache the source as gone.
#[test]
fn seed_9000000000197() {
    check_unsplit(9_000_000_000_197);
}

/// A repeated reply must not carry the attributes from the time of the first.
#[test]
fn seed_9000000000606() {
    check_unsplit(9_000_000_000_606);
}

/// Inodes created by a batch whose reply is late must be reclaimed from a new leader, or work on them is lost.
#[test]
fn seed_50000227() {
    check_unsplit(50_000_227);
}

/// A registration whose reply was lost cost a writer its revoked lease. It must not reclaim that lease from the next
/// leader, since another client has one by then.
#[test]
fn seed_1376043845745215586() {
    check_unsplit(1_376_043_845_745_215_586);
}

/// A shard's own check must not count twice a name that is moving to a partition on the same shard.
#[test]
fn seed_124() {
    check_unwritten(124);
}

/// Removing a split directory must invalidate its partitions even if the client had not cached its name.
#[test]
fn seed_1022() {
    check_unwritten(1_022);
}

/// If the registration reply that reports a lost lock is itself lost, the next one must report it again.
#[test]
fn seed_10767() {
    check_unwritten(10_767);
}

/// A resent batch whose reply was lost must not be refused because the inodes it removed are no longer leased.
#[test]
fn seed_100188() {
    check_unwritten(100_188);
}

/// An `Open` that is overtaken by its `Close` must not keep the file after its last name is removed.
#[test]
fn seed_100203() {
    check_unwritten(100_203);
}

/// A lock loss must be reported again after a lost reply, even if the other client has released the lock by then.
#[test]
fn seed_77000005574() {
    check_unsplit(77_000_005_574);
}

/// A duplicate close that arrives after a reopen must not let the file vanish.
#[test]
fn seed_88000000472() {
    check_unsplit(88_000_000_472);
}

/// An earlier release must not answer a later revocation, or the log of a client with valid leases is refused.
#[test]
fn seed_99000000551() {
    check_unsplit(99_000_000_551);
}

/// A program interrupted during a downgrade may already hold the weaker lock, beside another client's.
#[test]
fn seed_99000001375() {
    check_unsplit(99_000_001_375);
}

/// A client must not cache a directory's state from before its own acknowledged change.
#[test]
fn seed_777000006151() {
    check_unwritten(777_000_006_151);
}

/// The checker must not compare replicas while only a stale leader exists and one replica lags.
#[test]
fn seed_666000001780() {
    check_unwritten(666_000_001_780);
}

/// A host that is not the leader must not acknowledge a release, or the leader waits for it forever.
#[test]
fn seed_3639608430370612106() {
    check_unwritten(3_639_608_430_370_612_106);
}

/// A client must keep a locally removed directory's lease until the removal is sent, or a split can come first.
#[test]
fn seed_444000001228() {
    check_unwritten(444_000_001_228);
}

/// Withdrawing a request after the previous lock was lost must not leave a weaker lock that is never released.
#[test]
fn seed_333000000845() {
    check_unwritten(333_000_000_845);
}

/// A `flock` given up for another must be released even if the wait is interrupted before the shard sees it.
#[test]
fn seed_111000003627() {
    check_unwritten(111_000_003_627);
}

/// A locally created directory must not be delegated if it was split before the reply.
#[test]
fn seed_222000004138() {
    check_unwritten(222_000_004_138);
}

/// The checker must not declare quiescence on the word of a leader that has just handed over.
#[test]
fn seed_101979() {
    check_unwritten(101_979);
}

/// A late lookup reply from before a delegation must not hide a name that the client has created since.
#[test]
fn seed_15116377924486407766() {
    check_unwritten(15_116_377_924_486_407_766);
}

/// `fsck` during a split must not miss partitions added since the scan, or report moved names as misplaced.
#[test]
fn seed_71() {
    check_unwritten(71);
}

/// `fsck` must not judge a directory by partitions that it has not looked at again.
#[test]
fn seed_5434() {
    check_unwritten(5_434);
}

/// `fsck` must not report the root missing before the first leader has created it.
#[test]
fn seed_4921923112258356650() {
    check_unwritten(4_921_923_112_258_356_650);
}

/// A duplicate create-and-open that arrives after the close must not leave the file open forever.
#[test]
fn seed_50986() {
    check_unwritten(50_986);
}

/// Writes to a file whose create is still in flight must survive a registration that does not know the file.
#[test]
fn seed_5() {
    check_unoffered(5);
}

/// A shard that has no leases left must still accept a client's work in a directory that the client created.
#[test]
fn seed_11096() {
    check_unoffered(11_096);
}

/// A new leader must not count a file as open because of an earlier leader's entry; it may be closed by now.
#[test]
fn seed_21928() {
    check_unoffered(21_928);
}

/// A host that slept with an old registration must not treat it as current when it wakes and leads.
#[test]
fn seed_31281() {
    check_unoffered(31_281);
}

/// Moving a directory that is delegated to another client must not change its `ctime` before the revocation.
#[test]
fn seed_771163() {
    check_unoffered(771_163);
}

/// A directory that is created while its removal is in flight must not be delegated, or the work in it is lost.
#[test]
fn seed_600313() {
    check_unoffered(600_313);
}

/// Seeds of the ordinary run, which must give the same result every time.
const FIXED_SEEDS: std::ops::Range<u64> = 4..16;

#[test]
fn fixed_seeds_of_names() {
    for seed in FIXED_SEEDS {
        check(seed);
    }
}

/// Checks a seed with snapshots, and returns how many it took.
fn check_snapshots(seed: u64) -> u64 {
    let _replay = Replay(seed, "long_fresh_seeds_of_snapshots");
    let outcome = run_snapshots(seed, None);
    let taken = outcome.snapshots as u64;
    clean(seed, outcome);
    taken
}

#[test]
fn snapshots_are_whole_and_hold_earlier_writes() {
    let taken: u64 = (1..=8).map(check_snapshots).sum();
    assert!(taken >= 8, "only {taken} snapshots were taken");
}

/// The disks stall so often that needless log entries would depose each leader while it waits for a lost session.
#[test]
fn a_snapshot_is_deleted_on_stalling_disks() {
    check_snapshots(4_304_849_375_122_801_566);
}

/// Runs seeds taken from the clock for `FOREBAY_SIM_SECONDS` (default 60), or only the seed `FOREBAY_SIM_SEED`.
fn fresh_seeds(check: fn(u64) -> u64) {
    if let Ok(seed) = std::env::var("FOREBAY_SIM_SEED") {
        check(seed.parse().expect("FOREBAY_SIM_SEED is a number"));
        return;
    }
    let seconds = match std::env::var("FOREBAY_SIM_SECONDS") {
        Ok(seconds) => seconds.parse().expect("FOREBAY_SIM_SECONDS is a number"),
        Err(_) => 60,
    };
    let since = Instant::now();
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970").as_nanos() as u64;
    let first = clock.rotate_left(20) ^ u64::from(std::process::id());
    let mut count = 0;
    while since.elapsed() < Duration::from_secs(seconds) {
        check(first.wrapping_add(count));
        count += 1;
    }
    println!("{count} seeds from {first} on, in {:.1} s", since.elapsed().as_secs_f32());
}

#[test]
fn long_fresh_seeds_of_names() {
    fresh_seeds(check);
}

#[test]
fn long_fresh_seeds_of_snapshots() {
    fresh_seeds(check_snapshots);
}
