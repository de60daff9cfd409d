use std::collections::BTreeMap;

use forebay_types::{ByteRange, Extent, FsId, Location, ObjectRef, TierId, Uuid};

use super::*;

const MIB: u64 = 1 << 20;

fn attributes(kind: Kind, size: u64) -> Parts {
    let (mtime, target) = (Time(5, 6), Hex::default());
    let inode = Inode { kind, mode: 0o644, uid: 1, gid: 2, size, mtime, rdev: 0, sealed: false, target };
    Parts::from([((0, 0), Value::Inode(inode)), ((1, 0), Value::Atime(Time(7, 8)))])
}

fn directory(id: u64, entries: &[(&str, u64)]) -> Result<Node, Malformed> {
    let mut parts = attributes(Kind::Directory, 0);
    for (at, (name, id)) in entries.iter().enumerate() {
        parts.insert((3, at as u64), Value::Entry(Entry { name: Hex(name.as_bytes().to_vec()), id: *id }));
    }
    Node::new(id, parts)
}

fn extent(offset: u64, len: u64, key: &str) -> Extent {
    let object = ObjectRef { tier: TierId(1), key: key.into(), etag: String::new(), object_bytes: len, offset: 0 };
    Extent { range: ByteRange::new(offset, len), location: Location::Object(object) }
}

/// A repository in memory, of files that have 1000 equal bytes.
#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Vec<u8>>,
    layers: Vec<Vec<Object>>,
}

impl Store {
    fn merged(&self) -> BTreeMap<u64, Parts> {
        let (mut merge, mut all) = (Merge::new(&self.layers), BTreeMap::new());
        loop {
            while let Some((layer, segment)) = merge.wanted() {
                merge.feed(layer, &self.objects[&segment.key]).unwrap();
            }
            let Some((id, parts)) = merge.pop() else { return all };
            if !parts.is_empty() {
                assert!(all.insert(id, parts).is_none(), "inode {id} came in two pieces");
            }
        }
    }

    /// Uploads files, each with the name of its extent and its byte. Returns the number of reads and the bytes sent.
    fn upload(&mut self, files: &BTreeMap<u64, (&str, u8)>, is_full: bool) -> (usize, usize) {
        let (mut old, mut packer, mut reads) = (self.merged(), Packer::new(Uuid([1; 16])), 0);
        for id in 0..4000 {
            let new =
                files.get(&id).map(|(key, _)| (attributes(Kind::File, 1000), spans(&[extent(0, 1000, key)], 1000)));
            let is_stored = |pack: &Object| self.objects.contains_key(&pack.key);
            for change in changes(id, old.remove(&id).unwrap_or_default(), new.unwrap_or_default(), is_full, is_stored)
            {
                match change {
                    Change::Write(record) => packer.record(record),
                    Change::Read { id, span, old } => {
                        reads += 1;
                        packer.data(id, &span, old, &[files[&id].1; 1000]);
                    }
                }
            }
        }
        if is_full {
            self.layers.clear();
        }
        self.layers.push(packer.finish());
        let sealed = packer.take();
        let sent: usize = sealed.iter().map(|sealed| sealed.data.len()).sum();
        self.objects.extend(sealed.into_iter().map(|sealed| (sealed.object.key, sealed.data)));
        let merged = self.merged();
        assert!(merged.keys().eq(files.keys()));
        for (id, parts) in merged {
            let node = Node::new(id, parts).unwrap();
            let data = &node.data[0].1;
            assert_eq!(self.objects[&data.pack.key][data.offset as usize..][..1000], [files[&id].1; 1000]);
        }
        (reads, sent)
    }
}

#[test]
fn later_layers_hold_only_the_differences() {
    let mut files: BTreeMap<u64, (&str, u8)> = (0..3000).map(|id| (id, ("first", id as u8))).collect();
    let mut store = Store::default();
    let (reads, all) = store.upload(&files, true);
    assert_eq!(reads, 3000);
    assert!(store.layers[0].len() > 1, "the merge must cross a segment's end");
    assert_eq!(store.upload(&files, false), (0, 0));

    files.extend((0..30).map(|n| (n * 100, ("second", 255))));
    files.remove(&7);
    files.insert(3500, ("new", 1));
    let (reads, sent) = store.upload(&files, false);
    assert!(reads == 31 && sent < all / 50, "{reads} reads, {sent} of {all} bytes");

    // Data that has only moved is read, but not sent.
    files.insert(1, ("moved", 1));
    let (reads, sent) = store.upload(&files, false);
    assert!(reads == 1 && sent < 1000, "{reads} reads, {sent} bytes");
    assert_eq!(store.upload(&files, true).0, 0);

    // A lost pack is not built on.
    store.objects.retain(|_, data| data.len() != 31_000);
    assert_eq!(store.upload(&files, false).0, 31);
}

#[test]
fn spans_end_at_holes_at_aligned_offsets_and_at_the_size() {
    let hole = Extent { range: ByteRange::new(6 * MIB, MIB), location: Location::Hole };
    let extents = [extent(0, MIB, "a"), extent(MIB, 5 * MIB, "b"), hole, extent(7 * MIB, 9 * MIB, "c")];
    let found: Vec<_> = spans(&extents, 9 * MIB)
        .iter()
        .map(|span| (span.range.offset / MIB, span.range.len / MIB, span.extents.len()))
        .collect();
    assert_eq!(found, [(0, 4, 2), (4, 2, 1), (7, 1, 1), (8, 1, 1)]);
}

#[test]
fn records_have_the_documented_json() {
    let entry = Value::Entry(Entry { name: Hex(b"a\xff".to_vec()), id: 9 });
    let inode = r#"{"id":1,"part":0,"at":0,"value":{"inode":{"kind":"char_device","mode":420,"uid":1,"gid":2,"size":0,"mtime":[5,6],"rdev":0,"sealed":false,"target":""}}}"#;
    for (part, value, text) in [
        (0, attributes(Kind::CharDevice, 0).remove(&(0, 0)), inode),
        (3, Some(entry), r#"{"id":1,"part":3,"at":0,"value":{"entry":{"name":"61ff","id":9}}}"#),
        (4, None, r#"{"id":1,"part":4,"at":0,"value":null}"#),
    ] {
        let record = Record { id: 1, part, at: 0, value };
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
        assert_eq!(serde_json::from_str::<Record>(text).unwrap(), record);
    }
    assert!(Hex::try_from("6".to_owned()).is_err() && Hex::try_from("6g".to_owned()).is_err());
}

#[test]
fn a_manifest_must_have_this_format_and_be_at_its_own_locator() {
    let locator = Locator::new("s3://bucket/a/", Uuid([0xab; 16]), FsId(3), FsId(FsId::FIRST_SNAPSHOT.0 + 7));
    let cluster = "ab".repeat(16);
    let url = format!("s3://bucket/a/.forebay-evicted/snapshots/{cluster}-3/uploads/7.1");
    assert_eq!(locator.to_string(), url);
    assert_eq!(Locator::parse(&url), Ok(locator.clone()));
    assert!(crate::evict::key::has_checksums(&locator.manifest_key()));
    for bad in ["s3://bucket/a".to_owned(), url.replace("7.1", "07.1"), url.replace("-3/", "-3/../")] {
        assert!(Locator::parse(&bad).is_err(), "{bad}");
    }
    let text = format!(
        r#"{{"format":1,"cluster":"{cluster}","fs":3,"number":7,"filesystem":"f","snapshot":"s","time_s":1,"compression":"lz4","root":1,"files":0,"bytes":0,"layers":[]}}"#
    );
    assert_eq!(Manifest::decode(&locator, text.as_bytes()).unwrap().encode(), text.as_bytes());
    assert!(Manifest::decode(&locator.with_number(8), text.as_bytes()).is_err());
    assert!(Manifest::decode(&locator, br#"{"format":3}"#).unwrap_err().0.contains("format 3"));
    let outside = text.replace("[]", r#"[[{"key":"../other.1","bytes":1}]]"#);
    assert!(Manifest::decode(&locator, outside.as_bytes()).is_err());
    forebay_golden::check_mutations(&[text.as_bytes()], &|data| Manifest::decode(&locator, data).is_ok());
}

#[test]
fn only_a_tree_of_plain_names_is_accepted() {
    for name in ["", ".", "..", "a/b", "a\0"] {
        assert!(directory(1, &[(name, 2)]).is_err(), "{name:?}");
    }
    assert!(directory(1, &[("a", 2), ("a", 3)]).is_err());
    let tree = |below: &[(&str, u64)]| {
        let mut builder = TreeBuilder::default();
        builder.add(directory(1, &[("d", 2)]).unwrap());
        builder.add(directory(2, below).unwrap());
        builder.add(Node::new(3, attributes(Kind::File, 0)).unwrap());
        builder.finish(1)
    };
    let linked = tree(&[("f", 3), ("g", 3)]).unwrap();
    assert_eq!((linked.path(3).as_str(), linked.names(3).len(), linked.levels().len()), ("/d/f", 2, 1));
    for id in [1, 2, 4] {
        assert!(tree(&[("x", id)]).is_err(), "{id}");
    }
}

#[test]
fn mutated_segments_do_no_harm() {
    let mut store = Store::default();
    store.upload(&BTreeMap::from([(1, ("a", 1)), (2, ("b", 2))]), true);
    forebay_golden::check_mutations(&[&store.objects[&store.layers[0][0].key]], &|data| {
        let mut merge = Merge::new(&[vec![Object::of(Uuid([1; 16]), data, None)]]);
        merge.feed(0, data).is_ok()
            && std::iter::from_fn(|| merge.pop()).all(|(id, parts)| Node::new(id, parts).is_ok())
    });
}
