use forebay_golden::Golden;

use super::*;
use crate::Entry;
use crate::tests::world::inode;

fn with_extension(row: &impl Record, tag: Tag) -> Vec<u8> {
    let mut extensions = row.extensions();
    extensions.set(tag, Bytes::from_static(b"later"));
    stored::encode(14, row, &extensions)
}

#[test]
fn frozen_inode_adds_one_required_extension() {
    let plain = inode(FileKind::Regular, 0o644, 1, 2);
    let frozen = Inode { frozen: true, ..plain.clone() };
    assert_eq!(encode(&plain), forebay_wire::encode_after(vec![14], &plain));
    assert_eq!(encode(&frozen), [encode(&plain), vec![3, 0]].concat());
    assert_eq!(decode("inode", &encode(&frozen)), Ok(frozen));
    assert_eq!(decode("inode", &encode(&plain)), Ok(plain));
}

#[test]
fn reserved_ranges_are_the_second_required_extension() {
    let plain = encode(&inode(FileKind::Regular, 0o644, 1, 2));
    // One range of 9 bytes at offset 4, of which 7 are unused.
    let row = [plain, vec![5, 4, 1, 4, 9, 7]].concat();
    let read: Inode = decode("inode", &row).unwrap();
    assert_eq!((read.reservation.overlap(forebay_types::ByteRange::new(0, 6)), read.reservation.unused_bytes), (2, 7));
    assert_eq!(encode(&read), row);
}

#[test]
fn unknown_optional_extension_survives_an_inode_change() {
    let before = inode(FileKind::Regular, 0o644, 1, 2);
    let mut read: Inode = decode("inode", &with_extension(&before, Tag::optional(9))).unwrap();
    (read.attr.mode, read.frozen) = (0o600, true);
    let after = Inode { frozen: true, ..inode(FileKind::Regular, 0o600, 1, 2) };
    assert_eq!(encode(&read), with_extension(&after, Tag::optional(9)));
}

#[test]
fn an_unknown_required_extension_is_refused() {
    let row = with_extension(&inode(FileKind::Regular, 0o644, 1, 2), Tag::required(9));
    assert_eq!(decode::<Inode>("inode", &row), Err(ShardError::Extension { what: "inode", number: 9 }));
}

#[test]
fn a_row_type_that_cannot_keep_extensions_refuses_them() {
    let row = with_extension(&FragmentedRecord::default(), Tag::optional(9));
    assert!(matches!(decode::<FragmentedRecord>("ragged file", &row), Err(ShardError::Corrupt { .. })));
}

/// [`FragmentedRecord`] as it would be after gaining a field.
#[derive(PartialEq, Eq, Serialize, Deserialize, Debug)]
struct Grown {
    packed: u64,
    attempts: u32,
}

impl Record for Grown {
    const VERSION: u8 = 15;

    fn decode_other(version: u8, rest: &[u8]) -> Result<Self, FormatError> {
        match version {
            14 => stored::decode_body(rest).map(|(FragmentedRecord { packed }, _)| Self { packed, attempts: 0 }),
            _ => Err(FormatError::Version(version)),
        }
    }
}

#[test]
fn old_row_is_rewritten_in_the_current_version() {
    let read: Grown = decode("row", &encode(&FragmentedRecord { packed: 7 })).unwrap();
    assert_eq!(read, Grown { packed: 7, attempts: 0 });
    assert_eq!(encode(&read), [15, 7, 0]);
    assert_eq!(decode::<FragmentedRecord>("row", &encode(&read)), Err(ShardError::Version { what: "row", found: 15 }));
}

#[test]
fn golden_bytes() {
    fn check<T: Record>(golden: &mut Golden, what: &'static str) {
        golden.check(what, encode::<T>, |bytes| decode(what, bytes));
    }
    let mut golden = Golden::open();
    check::<Inode>(&mut golden, "inode");
    check::<Dentry>(&mut golden, "dentry");
    check::<CookieRecord>(&mut golden, "cookie");
    check::<ExtentRecord>(&mut golden, "extent");
    check::<Bytes>(&mut golden, "extended attribute");
    check::<FragmentedRecord>(&mut golden, "ragged file");
    check::<Counters>(&mut golden, "counters");
    check::<StripeRecord>(&mut golden, "stripe");
    check::<Loan>(&mut golden, "loan");
    check::<MovedRecord>(&mut golden, "moved stripe");
    check::<SlotRecord>(&mut golden, "slot");
    check::<Space>(&mut golden, "usage");
    check::<BudgetRecord>(&mut golden, "budget");
    check::<QuotaState>(&mut golden, "quota");
    check::<SessionRecord>(&mut golden, "session");
    check::<MetaReply>(&mut golden, "answer to a step");
    check::<ReplyRecord>(&mut golden, "answer to a mutation");
    check::<TxnId>(&mut golden, "intent");
    check::<TxnRecord>(&mut golden, "transaction");
    check::<SnapshotState>(&mut golden, "snapshot list");
    golden.check("log entry", Entry::encode, Entry::decode);
    golden.finish();
}

#[test]
fn a_session_keeps_the_files_of_its_mark() {
    let session = SessionRecord { displaced: 3, displaced_from: [InodeId(5), InodeId(9)].into(), ..Default::default() };
    assert_eq!(decode("session", &encode(&session)), Ok(session));
}
