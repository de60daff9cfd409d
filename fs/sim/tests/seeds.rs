//! Simulator runs: seeds that once found a bug, a fixed range of seeds, and fresh seeds for `tests/run --long`.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use forebay_sim::{
    Outcome, run, run_bytes, run_killed, run_names, run_sound, run_unbuffered, run_uncopied, run_unoffered,
    run_unshared, run_unsplit, run_unwritten, run_whole,
};

/// Says how to see a failure again, whether a rule was broken or a core has panicked.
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

/// Names and bytes together.
fn check_whole(seed: u64) -> u64 {
    let _replay = Replay(seed, "long_fresh_seeds_of_bytes");
    clean(seed, run_whole(seed, None))
}

/// A seed of the time when nothing was copied.
fn check_uncopied(seed: u64) {
    clean(seed, run_uncopied(seed));
}

/// A seed of the time when each file had stripes of its own.
fn check_unshared(seed: u64) {
    clean(seed, run_unshared(seed));
}

/// A seed of the time when there was one copy of each shard.
fn check_bytes(seed: u64) -> u64 {
    clean(seed, run_bytes(seed, None))
}

/// A seed of the time when programs only changed names at shards.
fn check_names(seed: u64) {
    clean(seed, run_names(seed));
}

/// A seed of the time when no directory was split.
fn check_unsplit(seed: u64) {
    clean(seed, run_unsplit(seed));
}

/// A seed of the time when clients had room for all leases.
fn check_unoffered(seed: u64) {
    clean(seed, run_unoffered(seed));
}

/// A seed of the time when no file was written to.
fn check_unwritten(seed: u64) {
    clean(seed, run_unwritten(seed));
}

/// A seed of the time when programs waited for all that they wrote.
fn check_unbuffered(seed: u64) {
    clean(seed, run_unbuffered(seed));
}

/// A seed of the time when devices did what they said.
fn check_sound(seed: u64) {
    clean(seed, run_sound(seed));
}

/// Longest that operations of a shard may stand still when the daemon that leads it is killed, in milliseconds of virtual time.
const FAILOVER_MS: u64 = 3_000;

#[test]
fn operations_go_on_soon_where_only_daemons_are_killed() {
    for seed in 1..=10 {
        let _replay = Replay(seed, "operations_go_on_soon_where_only_daemons_are_killed");
        let outcome = run_killed(seed);
        let longest_ms = outcome.longest_ms;
        assert!(longest_ms <= FAILOVER_MS, "seed {seed}: one took {longest_ms} ms");
        clean(seed, outcome);
    }
}

fn clean(seed: u64, outcome: Outcome) -> u64 {
    let all: Vec<String> = outcome.violations.iter().take(10).map(ToString::to_string).collect();
    assert!(all.is_empty(), "seed {seed}: {}\n{}", all.join("\n"), outcome.weather);
    outcome.digest
}

#[test]
fn same_seed_same_digest() {
    for seed in [1, 2, 3] {
        assert_eq!(check(seed), check(seed), "seed {seed}");
        assert_eq!(check_bytes(seed), check_bytes(seed), "seed {seed}");
        assert_eq!(check_whole(seed), check_whole(seed), "seed {seed}");
    }
    assert_ne!(check(1), check(2));
    assert_ne!(check_bytes(1), check_bytes(2));
}

/// A change that waited for a lease was answered when its host began to lead again: its author went on believing what was before.
#[test]
fn seed_13536946734088968045_is_answered_by_a_later_lead() {
    check_unoffered(13_536_946_734_088_968_045);
}

/// The lease of a new file was asked for before it was granted, and given back without what had been written.
#[test]
fn seed_14182743802619482781_gives_back_a_lease_that_it_was_never_granted() {
    check_unoffered(14_182_743_802_619_482_781);
}

/// A listing began with what was listed ahead and went on at the shard, where a name had been exchanged: it had that name twice.
#[test]
fn seed_3988463904968792783_lists_a_name_as_it_was_and_as_it_is() {
    check_unoffered(3_988_463_904_968_792_783);
}

/// A name that a create had only found was believed of a directory as it was before that name: it could be looked up and was not listed.
#[test]
fn seed_1759623295361201846_believes_a_name_that_its_listing_lacks() {
    check_unoffered(1_759_623_295_361_201_846);
}

/// The answer to a batch overtook that to an introduction, which did not know yet what the batch made: the node took its leases for lost.
#[test]
fn seed_290593233081317481_is_introduced_before_its_batch_is_made() {
    check_unoffered(290_593_233_081_317_481);
}

/// Two names were made in a delegated directory by its shard at once, and the mirror kept the attributes of the answer that came last.
#[test]
fn seed_4270411885731497031_follows_two_detours_out_of_order() {
    check_unoffered(4_270_411_885_731_497_031);
}

/// A step that found something held answered `Busy`, which the source's host took for 'not done yet': asked for ever.
#[test]
fn seed_1_asks_a_step_for_ever() {
    check_names(1);
}

/// Attributes in a late answer did not count, though the directory was believed again: the client's own change was missed.
#[test]
fn seed_123_misses_a_change_of_its_own() {
    check_names(123);
}

/// A leader whose successor had crashed confirmed nothing any more, and led for ever.
#[test]
fn seed_184_hands_over_to_nobody() {
    check_names(184);
}

/// The late answer to a create made a client believe a name that others had removed since.
#[test]
fn seed_208_believes_a_late_answer() {
    check_names(208);
}

/// An introduction that came after a later one had its session's leases forgotten, which went on believing.
#[test]
fn seed_324_introduces_itself_late() {
    check_names(324);
}

/// What a mutation had changed of what its own client believed was told with the first answer only, which was lost.
#[test]
fn seed_10142232301200837244_loses_the_word_of_its_own_change() {
    check_names(10_142_232_301_200_837_244);
}

/// A leader that had waited for a client in vain gave its lock to another, which gave it back: the client came, and had its lock
/// as if nothing had been.
#[test]
fn seed_2_comes_late_to_a_new_leader() {
    check_unsplit(2);
}

/// A client's own change was on its way to the shard when the directory was delegated to it: it came there later, and the mirror
/// did not know.
#[test]
fn seed_26_is_given_a_directory_in_which_a_change_is_on_its_way() {
    check_unsplit(26);
}

/// Who had removed a file in its own directory was told by the shard, which had not heard of that, that it is there.
#[test]
fn seed_51_asks_for_what_it_has_removed() {
    check_unsplit(51);
}

/// Who found a directory with a create that was not to fail was told its attributes without what somebody else, to whom it was
/// delegated, had not said yet.
#[test]
fn seed_36_is_told_what_its_shard_has_not_heard_of() {
    check_unsplit(36);
}

/// What was lost with its delegation came to its shard when the directory was delegated again, and was carried out.
#[test]
fn seed_22_loses_what_is_done_all_the_same() {
    check_unsplit(22);
}

/// Who had removed its own directory was given it by the shard, which had not heard of that, and made things in it.
#[test]
fn seed_1469_is_given_what_it_has_removed() {
    check_unsplit(1_469);
}

/// The answer that delegates a directory came after this client had made a name in it by its shard.
#[test]
fn seed_1506_is_given_a_directory_as_it_was_before() {
    check_unsplit(1_506);
}

/// Who looked up the name of its own directory was told attributes that were older than what it had done in it.
#[test]
fn seed_309_is_told_less_than_it_knows() {
    check_unsplit(309);
}

/// A clock that rounded down what it was asked to wait woke a client too early, for ever.
#[test]
fn seed_15_is_woken_again_at_once() {
    check_unsplit(15);
}

/// Blocks of a drive could not be read when it was opened, and took along whatever was read with them.
#[test]
fn seed_4990516481766835024_of_bytes_loses_what_is_beside_a_bad_block() {
    check_uncopied(4_990_516_481_766_835_024);
}

/// A call that had waited for a directory at a host that led, did not, and led again had it at once: nobody was known to have any.
#[test]
fn seed_1000769_claims_of_an_earlier_leader() {
    check_unsplit(1_000_769);
}

/// A host that had lost the lead went on waiting for a directory to be given back, and said 'not yet' to who asked it for ever.
#[test]
fn seed_9000000000018_waits_where_nobody_leads() {
    check_unsplit(9_000_000_000_018);
}

/// A rename of one of two names of one file does nothing, which its client did not know: it believed that the first is gone.
#[test]
fn seed_9000000000197_renames_a_file_to_itself() {
    check_unsplit(9_000_000_000_197);
}

/// An answer that was given again told the attributes of when it was given first.
#[test]
fn seed_9000000000606_is_answered_again() {
    check_unsplit(9_000_000_000_606);
}

/// A part of a log was answered late: what it had made was not claimed of a leader meanwhile, and what was done there was lost.
#[test]
fn seed_50000227_makes_what_it_does_not_claim() {
    check_unsplit(50_000_227);
}

/// A leader took a file from its writer that it had only asked for it, with an introduction whose answer was lost; the writer
/// told the next leader that its lease was good, and somebody else had one by then.
#[test]
fn seed_1376043845745215586_introduces_itself_and_hears_nothing() {
    check_unsplit(1_376_043_845_745_215_586);
}

/// The check of a shard by itself counted a name twice that was on its way from a directory to a part in the same shard.
#[test]
fn seed_124_has_a_name_that_is_on_its_way() {
    check_unwritten(124);
}

/// Who removed a directory that was split, and whose name it did not know, went on believing what its parts were before.
#[test]
fn seed_1022_believes_parts_of_what_it_has_removed() {
    check_unwritten(1_022);
}

/// The answer to an introduction that said that a lock is lost was lost itself, and the next one did not say it again.
#[test]
fn seed_10767_does_not_hear_that_its_lock_is_lost() {
    check_unwritten(10_767);
}

/// A part of a log came again whose answer was lost: what it had removed was leased to nobody any more, and it was refused.
#[test]
fn seed_100188_is_refused_what_is_done() {
    check_unwritten(100_188);
}

/// An `Open` was overtaken by its `Close`, and its file was kept when it had lost its name.
#[test]
fn seed_100203_opens_what_it_has_closed() {
    check_unwritten(100_203);
}

/// A client was told that its lock is lost with the answer to its introduction, which did not come; when it introduced itself again the
/// other had given the lock back.
#[test]
fn seed_77000005574_does_not_hear_that_its_lock_is_lost() {
    check_unsplit(77_000_005_574);
}

/// A client closed a file and opened it again; a copy of its message came after that, and the file vanished.
#[test]
fn seed_88000000472_closes_late_what_is_open_again() {
    check_unsplit(88_000_000_472);
}

/// What a client had given back before was taken for what it had been asked for since: its log was refused, though it was sure of
/// its leases.
#[test]
fn seed_99000000551_has_given_it_back_before() {
    check_unsplit(99_000_000_551);
}

/// Who was interrupted while it waited for a weaker lock in the place of its own had it, and another one beside it.
#[test]
fn seed_99000001375_has_a_weaker_lock_than_it_knows() {
    check_unsplit(99_000_001_375);
}

/// A client learned what a directory was before its own change when it had heard of the change already.
#[test]
fn seed_777000006151_learns_what_was_before_its_own_change() {
    check_unwritten(777_000_006_151);
}

/// Nobody led for a moment but a leader of before, and the replicas were compared although one was behind: the checker's fault.
#[test]
fn seed_666000001780_rests_while_nobody_leads() {
    check_unwritten(666_000_001_780);
}

/// A client gave a lease back to a host that did not lead, which said that it had taken that: the leader waited for it for ever.
#[test]
fn seed_3639608430370612106_gives_back_to_whoever_does_not_want_it() {
    check_unwritten(3_639_608_430_370_612_106);
}

/// A client that had removed a directory by itself gave it back at once, and it was split before the removal came.
#[test]
fn seed_444000001228_removes_a_directory_that_is_split_meanwhile() {
    check_unwritten(444_000_001_228);
}

/// Who withdrew a wish after it had lost what it had before was given a weaker lock of that, which nobody gave back.
#[test]
fn seed_333000000845_has_a_lock_that_nobody_knows() {
    check_unwritten(333_000_000_845);
}

/// Who had given up its `flock` for another, waited for that, and was interrupted before its shard had heard of it, had it still.
#[test]
fn seed_111000003627_has_given_up_more_than_its_shard_knows() {
    check_unwritten(111_000_003_627);
}

/// A directory that a client had made by itself was split before the answer delegated it, and then delegated.
#[test]
fn seed_222000004138_is_given_what_is_being_split() {
    check_unwritten(222_000_004_138);
}

/// Everything was taken to be at rest by the word of a leader that had just handed over.
#[test]
fn seed_101979_rests_while_it_hands_over() {
    check_unwritten(101_979);
}

/// A lookup that was answered late, before its directory was delegated, took back a name that the client had made there since.
#[test]
fn seed_15116377924486407766_believes_an_answer_from_before_it_went_on_by_itself() {
    check_unwritten(15_116_377_924_486_407_766);
}

/// A check of all shards while a directory was being split missed parts that the directory had got since it was examined, and took names
/// for misplaced that had moved to one.
#[test]
fn seed_71_is_checked_while_a_directory_is_being_split() {
    check_unwritten(71);
}

/// A check judged a directory by parts that it had not looked at again, and missed them.
#[test]
fn seed_5434_is_checked_while_a_part_changes() {
    check_unwritten(5_434);
}

/// A check was done before the first leader had made the root, and missed it.
#[test]
fn seed_4921923112258356650_is_checked_before_there_is_anything() {
    check_unwritten(4_921_923_112_258_356_650);
}

/// A client asked twice for a file to be made and opened, and had closed it when that came the second time: it counted as open for ever.
#[test]
fn seed_50986_makes_a_file_once_more_that_is_closed() {
    check_unwritten(50_986);
}

/// What was written to a file that was being made was thrown away: its shard, which had not heard of the file, let its client keep no
/// lease of it.
#[test]
fn seed_5_writes_to_a_file_that_is_being_made() {
    check_unoffered(5);
}

/// A client went on in a directory that it had made, and its shard, which gave no more leases, refused what it did there.
#[test]
fn seed_11096_goes_on_in_a_directory_of_which_it_has_no_lease() {
    check_unoffered(11_096);
}

/// A new leader took a file for open that an entry of the leader before had opened: its client had closed it since.
#[test]
fn seed_21928_has_closed_what_an_earlier_leader_opened() {
    check_unoffered(21_928);
}

/// A host slept with an introduction, woke, led, and took that for what the client had to say: others were let at what it had got since.
#[test]
fn seed_31281_introduced_itself_long_ago() {
    check_unoffered(31_281);
}

/// A directory was moved while another client had it delegated: its `ctime` changed before that client was asked for it.
#[test]
fn seed_771163_moves_a_directory_that_is_delegated() {
    check_unoffered(771_163);
}

/// Somebody removed a directory by its name, which was made while that was on its way: the shard had looked for it before that, and delegated it
/// after it. What was made there was lost.
#[test]
fn seed_600313_removes_a_directory_that_is_being_made() {
    check_unoffered(600_313);
}

/// Two parts of a file shared a stripe; the first was packed elsewhere, and slots moved before the second was committed: nothing was left of
/// it but by the word of drives that had erased it.
#[test]
fn seed_5053_of_bytes_names_what_is_garbage() {
    check_sound(5_053);
}

/// Balance gave a slot to a drive that had no room for its chunks, and there it waited for ever, next to an empty drive.
#[test]
fn seed_888000342_of_bytes_moves_to_a_drive_that_is_full() {
    check_unbuffered(888_000_342);
}

/// Files were larger than all drives together, and who wrote them waited for room for ever.
#[test]
fn seed_12453371022621641459_of_bytes_has_room_for_all_files() {
    check_sound(12_453_371_022_621_641_459);
}

/// A host began to pack when everything was taken to be at rest, and its session had ended: the simulated world's fault.
#[test]
fn seed_274_of_bytes_packs_when_all_is_at_rest() {
    check_sound(274);
}

/// Replicas of a shard kept its members with its state in the order of a set, which was not the same on all.
#[test]
fn seed_10_of_bytes_keeps_members_in_one_order() {
    check_unshared(10);
}

/// A host ended two sessions at one moment, by two mutations with one name: the second session was there for ever, and had stripes.
#[test]
fn seed_22_of_bytes_ends_two_sessions_at_once() {
    check_unshared(22);
}

/// A leader's sign of life came when the replica had been erased, and spoke of entries that were gone: the host panicked.
#[test]
fn seed_5122_of_bytes_hears_of_what_it_has_erased() {
    check_unshared(5_122);
}

/// What programs wrote in vain to full drives kept them full for half a minute each time: all tried again, and none ever had room.
#[test]
fn seed_12949875092365628080_of_bytes_has_room_again() {
    check_unshared(12_949_875_092_365_628_080);
}

/// A slot came to the drive that the other one of its group was still leaving, and was erased where it had been: that drive, which lost
/// writes, had the only two chunks of a stripe.
#[test]
fn seed_11421511882452862782_of_bytes_leaves_both_chunks_to_one_drive() {
    check_whole(11_421_511_882_452_862_782);
}

/// The only host's store stood still for minutes. Programs that asked again and again kept a client of the simulator from renewing its session,
/// which real ones do apart from everything else: it was ended, and they waited for ever.
#[test]
fn seed_1764235886157989264_of_bytes_keeps_its_session_while_no_shard_answers() {
    check_whole(1_764_235_886_157_989_264);
}

/// Seeds of the ordinary run, which must give the same result every time.
const FIXED_SEEDS: std::ops::Range<u64> = 4..16;

#[test]
fn fixed_seeds_of_names() {
    for seed in FIXED_SEEDS {
        check(seed);
    }
}

#[test]
fn fixed_seeds_of_bytes() {
    for seed in FIXED_SEEDS {
        check_whole(seed);
    }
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
fn long_fresh_seeds_of_bytes() {
    fresh_seeds(check_whole);
}
