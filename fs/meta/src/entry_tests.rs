use forebay_types::Cred;
use forebay_wire::meta::MutateOp;

use super::*;

fn entry() -> Entry {
    let mutation = Mutation {
        fs: FsId(1),
        id: OpId { session: SessionId(2), sequence: 3 },
        acknowledged_below: 1,
        cred: Cred { uid: 4, gid: 5, groups: vec![6] },
        op: MutateOp::Unlink { parent: InodeId(7), name: "f".into() },
    };
    Entry {
        now: Timestamp { secs: 8, nanos: 9 },
        closed: vec![InodeId(10)],
        held: false,
        placements: Vec::new(),
        input: Input::Mutate(Box::new(mutation)),
        split_above: None,
        quiet_accesses: false,
        is_level_five: false,
    }
}

#[test]
fn entry_encoding_is_stable() {
    let hex: String = entry().encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "0b 10 09 010a 00 00 00 01 02 03 01 04 05 01 06 03 07 01 66".replace(' ', ""));
    assert_eq!(Entry::decode(&entry().encode()), Ok(entry()));
}

#[test]
fn truncated_or_other_version_entry_is_refused() {
    let mut bytes = entry().encode();
    bytes.pop();
    assert!(matches!(Entry::decode(&bytes), Err(ShardError::Corrupt { .. })));
    bytes[0] = 1;
    assert!(matches!(Entry::decode(&bytes), Err(ShardError::Version { found: 1, .. })));
    assert!(matches!(Entry::decode(&[]), Err(ShardError::Corrupt { .. })));
}

#[test]
fn unknown_extension_is_refused_only_if_required() {
    let with = |tag| {
        let mut extensions = Extensions::default();
        extensions.set(tag, Bytes::from_static(b"later"));
        Entry::decode(&stored::encode(ENTRY_VERSION, &entry(), &extensions))
    };
    assert_eq!(with(stored::Tag::optional(7)), Ok(entry()));
    assert_eq!(with(stored::Tag::required(7)), Err(ShardError::Extension { what: "log entry", number: 7 }));
}

#[test]
fn flags_are_empty_required_extensions() {
    for (flagged, tag) in
        [(Entry { quiet_accesses: true, ..entry() }, 5), (Entry { is_level_five: true, ..entry() }, 7)]
    {
        assert_eq!(flagged.encode(), [entry().encode(), vec![tag, 0]].concat());
        assert_eq!(Entry::decode(&flagged.encode()), Ok(flagged));
    }
}
