use forebay_types::ShardId;

use super::*;

const KIB: u32 = 1 << 10;
const CODE: Geometry = Geometry { data: 4, parity: 2 };

fn goal() -> Goal {
    Goal { code: CODE, writable: CODE, is_short_of_space: false, details: Arc::default(), warm: WarmGroups::default() }
}

/// A stripe of 1 MiB whose extents need these ranges of it, in KiB.
fn stripe(number: u64, ranges: &[(u32, u32)]) -> Surveyed {
    let stripe = StripeId::new(PgId(1), ShardId(0), LifetimeClass::Job, number);
    let reference = |&(offset, len): &(u32, u32)| Reference {
        fs: FsId(1),
        ino: InodeId(number),
        offset: 0,
        len: len * KIB,
        stored: StoredRun { stripe, offset: offset * KIB, len: len * KIB },
        is_in_snapshot: true,
        is_live: true,
    };
    let shape = StripeShape { stripe, geometry: CODE, chunk_bytes: 256 * KIB };
    Surveyed { shape, is_unchanged: true, references: ranges.iter().map(reference).collect() }
}

fn planned(stripes: &[Surveyed], goal: &Goal) -> Plan {
    plan(stripes.to_vec(), goal, false, &|_| true)
}

fn bytes(plan: &Plan) -> u64 {
    plan.batches.iter().map(Batch::bytes).sum()
}

#[test]
fn shared_data_is_copied_once_and_no_extent_is_split() {
    let shared = stripe(1, &[(0, 300), (0, 300), (100, 50), (250, 100), (350, 10), (0, 300), (900, 24)]);
    let plan = planned(&[shared], &goal());
    let runs = Vec::from_iter(plan.batches[0].targets[0].iter().map(|run| (run.offset / KIB, run.len / KIB)));
    assert_eq!((runs, plan.left.bytes), (vec![(0, 350), (350, 10), (900, 24)], [384 << 10, 0, 0]));
}

#[test]
fn compaction_waits_until_it_is_worthwhile() {
    let mut stripes = Vec::from_iter((1..=9).map(|number| stripe(number, &[(0, 800)])));
    stripes.push(stripe(10, &[(0, 100)]));
    assert_eq!(bytes(&planned(&stripes, &goal())), 0);
    assert_eq!(bytes(&plan(stripes.clone(), &goal(), true, &|_| true)), 100 << 10);
    assert_eq!(bytes(&planned(&stripes, &Goal { is_short_of_space: true, ..goal() })), 7300 << 10);
    let changed = planned(&[Surveyed { is_unchanged: false, ..stripe(1, &[(0, 100)]) }], &goal());
    assert!(changed.batches.is_empty() && changed.is_unsettled);
}

#[test]
fn a_stripe_that_cannot_shrink_is_left_alone() {
    let mut smallest = stripe(1, &[(0, 1)]);
    smallest.shape.chunk_bytes = 4 * KIB;
    assert_eq!(bytes(&planned(&[smallest.clone()], &goal())), 0);
    let mut other = stripe(2, &[(0, 1)]);
    other.shape.chunk_bytes = 4 * KIB;
    assert_eq!(planned(&[smallest, other], &goal()).batches[0].targets.len(), 1);
}

#[test]
fn conversion_fills_wide_stripes_and_waits_for_them() {
    let (stripes, wide) =
        (Vec::from_iter((1..=40).map(|it| stripe(it, &[(0, 1024)]))), Geometry { data: 8, parity: 2 });
    let plan = planned(&stripes, &Goal { code: wide, writable: wide, ..goal() });
    assert!(plan.batches.iter().flat_map(|batch| &batch.targets).all(|runs| runs.len() == 2));
    assert_eq!((plan.batches.len(), bytes(&plan), plan.left.bytes), (3, 40 << 20, [0, 40 << 20, 0]));
    let narrowed = planned(&stripes, &Goal { code: wide, writable: Geometry { data: 7, parity: 2 }, ..goal() });
    assert_eq!((bytes(&narrowed), narrowed.left), (0, plan.left));
}

#[test]
fn no_data_loses_parity_or_a_reader() {
    let sparse = [stripe(1, &[(0, 100)])];
    assert_eq!(bytes(&planned(&sparse, &Goal { writable: Geometry { data: 1, parity: 1 }, ..goal() })), 0);
    assert_eq!(bytes(&plan(sparse.to_vec(), &goal(), false, &|_| false)), 0);
    let details = Arc::new(ClusterDetails { oversized_groups: [PgId(1)].into(), ..Default::default() });
    let waiting = plan(sparse.to_vec(), &Goal { details, ..goal() }, false, &|_| false);
    assert_eq!((bytes(&waiting), waiting.left), (0, Left { bytes: [0, 0, 100 << 10] }));
}

/// The ranges, in KiB, that a move of the files 1 and 2 copies, and whether data of theirs stays.
fn moved(to: DriveClass, users: &[(u32, u64, bool)]) -> (Vec<u32>, bool) {
    let mut shared = stripe(1, &Vec::from_iter(users.iter().map(|(offset, ..)| (*offset, 10))));
    for (reference, &(_, ino, is_live)) in shared.references.iter_mut().zip(users) {
        (reference.ino, reference.is_live) = (InodeId(ino), is_live);
    }
    let (stripes, files) = (vec![shared.shape.stripe], vec![InodeId(1), InodeId(2)]);
    let request = DataMove { shard: ShardId(0), fs: FsId(1), to, is_awaited: false, stripes, files };
    let (batches, kept) = plan_move(vec![shared], &goal(), &request, &|_| true);
    (batches.iter().flat_map(|it| it.targets.concat()).map(|run| run.offset / KIB).collect(), !kept.is_empty())
}

#[test]
fn data_goes_to_warm_drives_unless_another_live_file_has_it_and_comes_back_for_any() {
    let users = [(0, 1, true), (0, 2, true), (20, 3, true), (40, 3, false), (60, 1, true), (60, 4, false)];
    assert_eq!(moved(DriveClass::Warm, &users), (vec![0, 40, 60], false));
    assert_eq!(moved(DriveClass::Hot, &users), (vec![0, 60], false));
    let cloned = [(0, 1, true), (5, 3, true), (20, 2, true)];
    assert_eq!(moved(DriveClass::Warm, &cloned), (vec![20], true));
    assert_eq!(moved(DriveClass::Hot, &cloned), (vec![0, 20], false));
}

#[test]
fn compaction_keeps_warm_data_warm_unless_its_group_is_given_up() {
    let destination = |is_retiring, take_stripes| {
        let warm = WarmGroups { is_retiring: [(PgId(1), is_retiring)].into(), take_stripes, are_full: false };
        planned(&[stripe(1, &[(0, 100)])], &Goal { warm, ..goal() }).batches.first().map(|batch| batch.to)
    };
    assert_eq!([destination(false, true), destination(false, false)], [Some(DriveClass::Warm), None]);
    assert_eq!([destination(true, true), destination(true, false)], [Some(DriveClass::Warm), Some(DriveClass::Hot)]);
}
