use super::*;

const FIRST: FsId = FsId(FsId::FIRST_SNAPSHOT.0 + 1);
const SECOND: FsId = FsId(FsId::FIRST_SNAPSHOT.0 + 2);

#[test]
fn a_stripe_counts_once_one_snapshot_holds_all_its_live_bytes() {
    let part = |snapshot, stripe, bytes| HeldSpace {
        snapshot,
        stripe: Some(StripeId(stripe)),
        bytes,
        live_bytes: 100,
        stripe_bytes: 4096,
    };
    let mut tally = Tally::default();
    for held in [part(FIRST, 1, 60), part(FIRST, 2, 50), part(SECOND, 2, 50)] {
        tally.add(held);
    }
    assert!(tally.exclusive.is_empty());
    tally.add(part(FIRST, 1, 40));
    tally.add(HeldSpace { snapshot: SECOND, stripe: None, bytes: 7, live_bytes: 0, stripe_bytes: 0 });
    assert_eq!(tally.exclusive, BTreeMap::from([(FIRST, 4096), (SECOND, 7)]));
}
