use super::*;

fn file(path: &str, size: u64) -> FileEntry {
    FileEntry {
        path: path.into(),
        size,
        etag: "\"e\"".into(),
        blake3: "00ff".into(),
        blocks: String::new(),
        mode: 0o640,
        mtime: Timestamp { secs: 1_700_000_000, nanos: 5 },
    }
}

#[test]
fn the_hashes_of_many_huge_files_stay_within_what_every_release_reads() {
    let (size, count) = (1 << 50, 400);
    let hashes = Hashes::of_parts(size, vec![[7; 32]; 1024]).unwrap();
    let huge = FileEntry { blake3: hashes.blake3(), blocks: hashes.blocks_text(), ..file(&"n".repeat(4095), size) };
    let (mut reader, mut found) = (Reader::default(), Vec::new());
    reader.feed(&Manifest { files: vec![huge.clone()], ..Manifest::new("") }.encode(), |record| found.push(record));
    assert_eq!(found, [Record::File(huge.clone())]);

    let mut entries = FileEntries::default();
    (0..count).for_each(|_| entries.push(huge.clone()));
    assert!(entries.files == vec![FileEntry { blocks: hashes.coarser().blocks_text(), ..huge }; count]);
}

#[test]
fn golden_manifest_and_marker() {
    let mut manifest = Manifest::new("job 7 attempt 0");
    manifest.files = vec![file("b", 2), file("a/c", 3)];
    manifest.directories = vec![DirectoryEntry { path: "empty".into(), mode: 0o750 }];
    manifest.symlinks = vec![SymlinkEntry { path: "link".into(), target: "a/c".into(), resolves_to: None }];
    let text = r#"{
  "version": 1,
  "label": "job 7 attempt 0",
  "files": [
    {
      "path": "a/c",
      "size": 3,
      "etag": "\"e\"",
      "blake3": "00ff",
      "mode": "0640",
      "mtime": {
        "secs": 1700000000,
        "nanos": 5
      }
    },
    {
      "path": "b",
      "size": 2,
      "etag": "\"e\"",
      "blake3": "00ff",
      "mode": "0640",
      "mtime": {
        "secs": 1700000000,
        "nanos": 5
      }
    }
  ],
  "directories": [
    {
      "path": "empty",
      "mode": "0750"
    }
  ],
  "symlinks": [
    {
      "path": "link",
      "target": "a/c"
    }
  ]
}
"#;
    assert_eq!(String::from_utf8(manifest.encode()).unwrap(), text);
    assert_eq!(Manifest::decode(text.as_bytes()), Some(manifest.clone()));
    let marker = String::from_utf8(manifest.marker().encode()).unwrap();
    assert_eq!(marker, "{\n  \"version\": 1,\n  \"label\": \"job 7 attempt 0\",\n  \"files\": 2,\n  \"bytes\": 5\n}\n");
}

#[test]
fn invalid_or_newer_manifest_decodes_to_none() {
    assert_eq!(Manifest::decode(b"not json"), None);
    assert_eq!(Manifest::decode(br#"{"version":2,"label":"","files":[],"directories":[],"symlinks":[]}"#), None);
}

#[test]
fn encoding_does_not_depend_on_entry_order() {
    let (mut one, mut other) = (Manifest::new("x"), Manifest::new("x"));
    one.files = vec![file("a", 1), file("b", 2), file("a/b", 3)];
    other.files = one.files.iter().rev().cloned().collect();
    assert_eq!(one.encode(), other.encode());
}

#[test]
fn an_export_recognises_its_own_manifest_marker_and_claim() {
    let author = |id: &str| Author { label: "c/7 attempt 0".into(), id: id.into() };
    let mut manifest = Manifest { id: "a".into(), ..Manifest::new("c/7 attempt 0") };
    for text in [manifest.encode(), manifest.marker().encode(), author("a").claim()] {
        assert!(author("a").wrote(&text) && !author("b").wrote(&text));
    }
    assert_eq!(Manifest::decode(&author("a").claim()), None);
    let released = br#"{"version": 1, "label": "c/7 attempt 0", "files": 2, "bytes": 5}"#;
    assert!(author("a").wrote(released));
    assert_eq!(Marker::decode(released).map(|marker| (marker.files, marker.manifest)), Some((2, None)));
    assert!(!author("a").wrote(&Manifest::new("c/8 attempt 0").encode()) && !author("a").wrote(b"a result"));
}

#[test]
fn manifest_is_outdated_only_by_overlapping_exports() {
    let of =
        |paths: &[&str]| Manifest { files: paths.iter().map(|path| file(path, 1)).collect(), ..Manifest::new("x") };
    assert!(of(&["a", "b"]).outdates(&of(&["b", "c"])) && of(&["a"]).outdates(&of(&[])));
    assert!(!of(&["a"]).outdates(&of(&["b"])));
}
