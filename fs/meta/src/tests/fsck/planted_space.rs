//! Injected damage to extents, stripes and their totals.

use forebay_env::Key;
use forebay_types::{Cred, Geometry, InodeId, Location, SessionId, ShardId, StripeId, StripeRef, Timestamp};
use forebay_wire::meta::{Finding, Quantity};

use super::{Rows, Tree, assert_repaired, listing, tree};
use crate::MIN_EXTENTS;
use crate::record::{ExtentRecord, FragmentedRecord, Inode, StripeRecord, StripeState, decode};
use crate::tests::bytes::{allocate, commit, extent, frame_at, receipts};
use crate::tests::world::FS;

const S0: ShardId = ShardId(0);

/// The one stripe that is in use.
fn stripe(tree: &mut Tree) -> (Key, StripeId, StripeRecord) {
    let rows = tree.world.rows(S0).all(b'S');
    let [(key, value)] = rows.as_slice() else { panic!("one stripe, not {}", rows.len()) };
    (key.clone(), crate::key::stripe_of(key), decode("stripe", value).unwrap())
}

fn put_extent(tree: &mut Tree, ino: InodeId, offset: u64, len: u64, location: Location) {
    let mut rows = tree.world.rows(ino.shard());
    rows.put(rows.keys.extent(FS, ino, offset), &ExtentRecord { len, location });
}

#[test]
fn compression_savings_are_recounted() {
    let mut tree = tree();
    let ino = tree.world.create(&Cred::ROOT, InodeId::ROOT, "compressed", 0o644);
    let stripe = allocate(&mut tree.world, 1)[0];
    let commit = commit(ino, vec![extent(0, 3000, frame_at(stripe, 0))], receipts(stripe, 3));
    tree.world.ok(&Cred::ROOT, S0, commit);
    let before = listing(&mut tree.world);
    let mut rows = tree.world.rows(S0);
    rows.change(rows.keys.inode(FS, ino), |inode: &mut Inode| {
        assert_eq!(inode.attr.saved_bytes, 2000);
        inode.attr.saved_bytes = 7;
    });
    assert_repaired(&mut tree.world, |f| {
        matches!(f, Finding::Count { what: Quantity::Saved, said: 7, found: 2000, .. })
    });
    assert_eq!(listing(&mut tree.world), before);
    // Frames with invalid block tables.
    let Location::Compressed(mut frame) = frame_at(stripe, 0) else { panic!("a frame") };
    for blocks in [vec![], vec![1000, 1], vec![3001], vec![0]] {
        frame.blocks = blocks.into();
        put_extent(&mut tree, ino, 0, 3000, Location::Compressed(frame.clone()));
        assert_repaired(&mut tree.world, bad);
    }
}

fn bad(finding: &Finding) -> bool {
    matches!(finding, Finding::BadExtent { .. })
}

#[test]
fn file_byte_counts_are_recounted() {
    for cold in [false, true] {
        let mut tree = tree();
        let (before, file) = (listing(&mut tree.world), tree.file);
        let mut rows = tree.world.rows(S0);
        rows.change(rows.keys.inode(FS, file), |inode: &mut Inode| {
            let count = if cold { &mut inode.attr.cold_bytes } else { &mut inode.attr.allocated_bytes };
            *count = 1 << 40;
        });
        let expected = if cold { Quantity::Cold } else { Quantity::Allocated };
        assert_repaired(&mut tree.world, |f| matches!(f, Finding::Count { what, .. } if *what == expected));
        assert_eq!(listing(&mut tree.world), before);
    }
}

/// Creates a fragmented file.
fn ragged(tree: &mut Tree) -> InodeId {
    let ino = tree.world.create(&Cred::ROOT, InodeId::ROOT, "ragged", 0o644);
    let pieces = (0..MIN_EXTENTS).map(|n| extent(n * 10, 10, Location::Inline(vec![n as u8; 10].into()))).collect();
    tree.world.ok(&Cred::ROOT, S0, commit(ino, pieces, Vec::new()));
    ino
}

#[test]
fn extent_count_and_fragmented_list_are_repaired() {
    type Damage = fn(&mut Rows<'_>, InodeId, InodeId);
    let damages: [(Quantity, Damage); 6] = [
        (Quantity::Inline, |rows, ino, _| {
            rows.change(rows.keys.inode(FS, ino), |inode: &mut Inode| inode.inline = true)
        }),
        (Quantity::Extents, |rows, ino, _| {
            rows.change(rows.keys.inode(FS, ino), |inode: &mut Inode| inode.extents = 7)
        }),
        (Quantity::Ragged, |rows, ino, _| {
            rows.change(rows.keys.inode(FS, ino), |inode: &mut Inode| inode.ragged = false)
        }),
        (Quantity::Ragged, |rows, ino, _| rows.delete(rows.keys.ragged(FS, ino))),
        (Quantity::Ragged, |rows, _, other| rows.put(rows.keys.ragged(FS, other), &FragmentedRecord::default())),
        (Quantity::Ragged, |rows, _, _| {
            rows.put(rows.keys.ragged(FS, InodeId::new(S0, 4711)), &FragmentedRecord::default());
        }),
    ];
    for (expected, damage) in damages {
        let mut tree = tree();
        let (ino, other) = (ragged(&mut tree), tree.file);
        let before = listing(&mut tree.world);
        damage(&mut tree.world.rows(S0), ino, other);
        assert_repaired(&mut tree.world, |f| matches!(f, Finding::Count { what, .. } if *what == expected));
        assert_eq!(listing(&mut tree.world), before);
        let (list, _) = tree.world.hosts[0].shard.ragged(None, 10).unwrap();
        assert_eq!(list.iter().map(|file| file.ino).collect::<Vec<_>>(), [ino]);
    }
}

#[test]
fn overlapping_extents_are_clipped_and_reported() {
    let mut tree = tree();
    let file = tree.file;
    // Overlaps the end of the inline extent and the start of the stripe extent.
    put_extent(&mut tree, file, 1, 20, Location::Inline(vec![b'x'; 20].into()));
    let found = assert_repaired(&mut tree.world, bad);
    assert!(found.iter().filter(|f| bad(f)).all(|f| f.inode() == Some(file)), "{found:?}");
    let all = &listing(&mut tree.world)["/file"];
    assert!(all.contains("0..3") && all.contains("3..21") && all.contains("21..110"), "{all}");
}

#[test]
fn invalid_extents_are_removed() {
    for (place, (len, location)) in [
        (0, Location::Inline(Default::default())),
        (5, Location::Hole),
        (5, Location::Inline("abc".into())),
        (u64::MAX, Location::Inline("abc".into())),
    ]
    .into_iter()
    .enumerate()
    {
        let mut tree = tree();
        let (before, file) = (listing(&mut tree.world), tree.file);
        put_extent(&mut tree, file, 4 + place as u64, len, location);
        assert_repaired(&mut tree.world, bad);
        assert_eq!(listing(&mut tree.world)["/file"], before["/file"]);
    }
}

#[test]
fn extents_past_end_of_file_are_clipped() {
    let mut tree = tree();
    let file = tree.file;
    let mut rows = tree.world.rows(S0);
    rows.change(rows.keys.inode(FS, file), |inode: &mut Inode| inode.attr.size = 50);
    assert_repaired(&mut tree.world, bad);
    let all = &listing(&mut tree.world)["/file"];
    assert!(all.contains("0..3") && all.contains("10..50"), "{all}");
    assert_eq!(stripe(&mut tree).2.live_bytes, 40);
}

#[test]
fn extents_without_inode_go_to_lost_and_found() {
    let mut tree = tree();
    let ino = InodeId::new(S0, 7_000_000);
    put_extent(&mut tree, ino, 5, 3, Location::Inline("abc".into()));
    assert_repaired(&mut tree.world, bad);
    let all = listing(&mut tree.world);
    assert!(all[&format!("/lost+found/{}", ino.0)].contains("5..8"), "{all:?}");
}

#[test]
fn extents_of_a_directory_are_removed() {
    let mut tree = tree();
    let (before, a) = (listing(&mut tree.world), tree.a);
    put_extent(&mut tree, a, 0, 3, Location::Inline("abc".into()));
    assert_repaired(&mut tree.world, bad);
    assert_eq!(listing(&mut tree.world), before);
}

#[test]
fn referenced_stripe_is_restored_to_live() {
    let garbage = Timestamp { secs: 5, nanos: 0 };
    type Damage = fn(&mut StripeRecord);
    let damages: [Damage; 4] = [
        |record| record.live_bytes = 0,
        |record| record.live_bytes = 1 << 40,
        |record| record.state = StripeState::Allocated,
        |record| record.state = StripeState::Garbage(Timestamp { secs: 5, nanos: 0 }),
    ];
    for damage in damages {
        let mut tree = tree();
        let (before, (key, id, good)) = (listing(&mut tree.world), stripe(&mut tree));
        let mut rows = tree.world.rows(S0);
        rows.put_raw(rows.keys.garbage(garbage, id), b"");
        rows.put_raw(rows.keys.uncommitted(SessionId(99), id), b"");
        rows.change(key, damage);
        assert_repaired(&mut tree.world, |f| matches!(f, Finding::StripeState { .. } | Finding::StripeLive { .. }));
        assert_eq!(stripe(&mut tree).2, good);
        assert_eq!(listing(&mut tree.world), before);
    }
}

#[test]
fn referenced_stripe_without_record_gets_one() {
    let mut tree = tree();
    let (before, (key, id, good)) = (listing(&mut tree.world), stripe(&mut tree));
    let mut rows = tree.world.rows(S0);
    rows.delete(key);
    let stray = StripeId(id.0 + 1);
    rows.put_raw(rows.keys.garbage(Timestamp { secs: 5, nanos: 0 }, stray), b"");
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::StripeLive { said: 0, .. }));
    // It is unknown which chunks exist, so all are marked as missing.
    assert_eq!(stripe(&mut tree).2, StripeRecord { session: SessionId(0), missing: 0b111, ..good });
    assert_eq!(tree.world.rows(S0).all(b'L').len(), 1);
    assert_eq!(listing(&mut tree.world), before);
    assert!(tree.world.rows(S0).all(b'G').is_empty());
}

#[test]
fn unreferenced_and_uncommitted_stripes_are_listed() {
    let mut tree = tree();
    let (_, id, _) = stripe(&mut tree);
    let geometry = Geometry { data: 2, parity: 1 };
    let record = |session, state| StripeRecord {
        session,
        geometry,
        state,
        chunk_bytes: 4096,
        live_bytes: 0,
        missing: 0,
        loans: 0,
    };
    let mut rows = tree.world.rows(S0);
    let (dead, waits) = (StripeId(id.0 + 1), StripeId(id.0 + 2));
    rows.put(rows.keys.stripe(dead), &record(SessionId(7), StripeState::Live));
    rows.put(rows.keys.stripe(waits), &record(SessionId(7), StripeState::Allocated));
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::StripeState { .. }));
    let rows = tree.world.rows(S0);
    let listed = |table: u8| rows.all(table).iter().map(|(key, _)| crate::key::stripe_of(key)).collect::<Vec<_>>();
    assert_eq!((listed(b'G'), listed(b'U')), (vec![dead], vec![waits]));
}

#[test]
fn degraded_list_is_repaired() {
    let mut tree = tree();
    let (key, id, good) = stripe(&mut tree);
    let mut rows = tree.world.rows(S0);
    let stray = StripeId(id.0 + 1);
    rows.put_raw(rows.keys.lacking(stray), b"");
    rows.change(key, |record: &mut StripeRecord| record.missing = 0b010);
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::StripeState { .. }));
    let listed: Vec<_> = tree.world.rows(S0).all(b'L').iter().map(|(key, _)| crate::key::stripe_of(key)).collect();
    assert_eq!(listed, [id]);
    assert_eq!(stripe(&mut tree).2, StripeRecord { missing: 0b010, ..good });
}

#[test]
fn undecodable_slot_row_is_removed() {
    let mut tree = tree();
    let mut rows = tree.world.rows(S0);
    rows.put_raw(rows.keys.slot(forebay_types::PgId(1), 2), b"?");
    assert_repaired(&mut tree.world, |f| matches!(f, Finding::Unreadable { .. }));
    assert!(tree.world.rows(S0).all(b'H').is_empty());
}

#[test]
fn extent_past_end_of_stripe_is_removed() {
    let mut tree = tree();
    let (file, (_, stripe, _)) = (tree.file, stripe(&mut tree));
    let at = StripeRef { stripe, geometry: Geometry { data: 2, parity: 1 }, chunk_bytes: 4096, offset: 8190 };
    put_extent(&mut tree, file, 4, 4, Location::Stripe(at));
    let before = listing(&mut tree.world);
    assert_repaired(&mut tree.world, bad);
    assert_ne!(listing(&mut tree.world), before);
}
