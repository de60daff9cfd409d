use super::*;

/// As release 0.1.0 wrote it, apart from white space.
const RELEASED: &str = r#"{"version": 1, "label": "c/7 \"[{ attempt 0",
  "files": [
    {"path": "bin/t\"}]", "size": 3, "etag": "\"e\"", "blake3": "00", "mode": "0755", "mtime": {"secs": 15, "nanos": 5}},
    {"path": "sub/_FOREBAY_SUCCESS", "size": 2, "etag": "1-2-3", "blake3": "00", "mode": "0600",
     "mtime": {"secs": 16, "nanos": 0}}],
  "directories": [{"path": "empty", "mode": "0750"}],
  "symlinks": [{"path": "bin/tool", "target": "t"}]}"#;

fn load(text: &[u8], source: &str, piece_bytes: usize, is_directory_tier: bool) -> Option<Exports> {
    let (mut exports, mut loading) = (Exports::default(), Loading::new("env/_forebay_manifest.json", source));
    let is_read = text.chunks(piece_bytes).all(|piece| loading.feed(piece));
    (is_read && exports.add(loading, is_directory_tier)).then_some(exports)
}

#[test]
fn a_released_manifest_is_read_in_pieces_of_any_size() {
    for piece_bytes in [1, 7, 4096] {
        let exports = load(RELEASED.as_bytes(), "env/", piece_bytes, false).unwrap();
        assert_eq!(exports.file("env/bin/t\"}]", "e"), Some((0o755, Timestamp { secs: 15, nanos: 5 })));
        assert_eq!(exports.file("env/bin/t\"}]", "replaced"), None);
        assert!(exports.file("env/sub/_FOREBAY_SUCCESS", "1-2-3-0").is_some());
        assert!(exports.lists("env/sub/_FOREBAY_SUCCESS") && !exports.lists("env/_FOREBAY_SUCCESS"));
        assert_eq!(exports.links["env/bin/tool"].target, b"t");
        assert_eq!(exports.directories["env/empty"], Directory { is_listed: true, mode: Some(0o750), mtime: None });
        let marker = Manifest::decode(RELEASED.as_bytes()).unwrap().marker().encode().len() as u64;
        assert!(exports.may_be_marker("env/DONE", marker) && !exports.may_be_marker("env/sub/DONE", marker));
    }
}

#[test]
fn a_hash_applies_to_its_version_and_from_above_only_to_its_owners_files() {
    let (key, hash) = ("env/sub/_FOREBAY_SUCCESS", "ab".repeat(32));
    assert_eq!(load(RELEASED.as_bytes(), "env", 100, true).unwrap().blake3(key, "1-2-3"), None, "it is no hash");
    let text = RELEASED.replace("\"00\"", &format!("{hash:?}"));
    let inside = load(text.as_bytes(), "env", 100, true).unwrap();
    assert_eq!([inside.blake3(key, "1-2-3-7"), inside.blake3(key, "9-2-3-7")], [Some(hash.clone()), None]);
    assert_eq!(inside.blake3(key, "1-2-4-7"), Some(hash.clone()), "a copy of the file");

    let (mut above, mut loading) = (Exports::default(), Loading::new("env/_forebay_manifest.json", "env/sub"));
    assert!(loading.feed(text.as_bytes()));
    above.add_owned_hashes(loading, "4-5-6-7");
    assert_eq!([above.blake3(key, "1-2-3-7"), above.blake3(key, "1-2-3-8")], [Some(hash), None]);
    assert!(!above.lists(key));
}

#[test]
fn only_entries_of_the_source_are_kept_and_newer_objects_win() {
    let mut exports = load(RELEASED.as_bytes(), "env/bin", 100, false).unwrap();
    assert!(exports.directories.is_empty() && !exports.lists("env/sub/_FOREBAY_SUCCESS"));
    assert_eq!(exports.links.len(), 1);
    exports.supersede("env/bin/tool/new", false);
    assert!(exports.links.is_empty());
}

#[test]
fn a_native_manifest_adds_nothing_on_a_directory_tier() {
    let mut manifest = Manifest { native: true, ..Manifest::decode(RELEASED.as_bytes()).unwrap() };
    let mtime = Timestamp { secs: 9, nanos: 0 };
    manifest.attributes = ["bin", "bin/tool"].map(|path| Attributes { path: path.into(), mode: 0o700, mtime }).into();
    manifest.special_files = vec!["pipe]".into(), "socket".into()];
    let exports = load(&manifest.encode(), "", 100, true).unwrap();
    assert!(exports.links.is_empty() && exports.file("env/bin/t\"}]", "e").is_none() && exports.lists("env/bin/t\"}]"));
    let uploaded = load(&manifest.encode(), "", 100, false).unwrap();
    assert_eq!(uploaded.links["env/bin/tool"].mtime, Some(mtime));
    assert_eq!(uploaded.directories.keys().collect::<Vec<_>>(), ["env/bin", "env/empty"]);
}

#[test]
fn other_text_is_data() {
    let long = "x".repeat(100_000);
    for text in ["", "old\n", "[1]", r#"{"files": [{"path": 1}]}"#, &RELEASED[..200], &long] {
        assert!(load(text.as_bytes(), "", 50, false).is_none(), "{text:.40}");
    }
    let claim = Author { label: "c/7".into(), id: "a".into() }.claim();
    assert!(load(&claim, "", 50, false).is_some());
    assert!(is_manifest_name("a/_forebay_manifest.job-7.json") && !is_manifest_name("_forebay_manifest.json.earlier"));
    assert!(is_marker_name("a/_FOREBAY_SUCCESS.job-7.2") && !is_marker_name("_FOREBAY_SUCCESS.txt"));
}

#[test]
fn an_unfinished_delivery_concerns_its_place_and_what_it_writes_below() {
    let label = |text: &[u8], source| {
        let mut loading = Loading::new("a/env/_forebay_manifest.json", source);
        assert!(text.chunks(3).all(|piece| loading.feed(piece)));
        loading.unfinished()
    };
    let paths = ["sub/", "sub/de\"]ep/", "old/file"].map(String::from).into();
    let text = Manifest { unfinished: Some(paths), ..Manifest::new("c/7") }.encode();
    for source in ["", "a", "a/env/", "a/env/sub", "a/env/sub/de\"]ep", "a/env/old", "a/env/old/file"] {
        assert_eq!(label(&text, source).as_deref(), Some("c/7"), "{source}");
    }
    for source in ["a/env/other", "a/env/sub/other", "a/env/su"] {
        assert_eq!(label(&text, source), None, "{source}");
    }
    let claim = Author { label: "c/7".into(), id: "a".into() }.claim();
    assert_eq!(label(&claim, "a/env/sub").as_deref(), Some("c/7"));
    assert_eq!(label(RELEASED.as_bytes(), ""), None);
    assert_eq!(label(br#"{"version": 2, "label": "c/7"}"#, ""), None);
}

#[test]
fn a_leftover_is_told_from_an_object_that_was_put_there_later() {
    let at = |secs| Timestamp { secs, nanos: 0 };
    let mut manifest = Manifest::decode(RELEASED.as_bytes()).unwrap();
    manifest.earlier = std::mem::take(&mut manifest.files);
    let (mut exports, mut loading) = (Exports::default(), Loading::new("env/_forebay_manifest.json", "env"));
    loading.written_at = at(20);
    assert!(loading.feed(&manifest.encode()) && exports.add(loading, false));
    let is_earlier = |etag, secs| exports.is_earlier("env/bin/t\"}]", etag, 3, at(secs));
    assert!(is_earlier("e", 30) && is_earlier("copy", 20) && !is_earlier("new", 30));
}

#[test]
fn the_rest_of_a_manifest_is_told_from_other_text() {
    let is_damaged = |text: &[u8]| {
        let mut loading = Loading::new(MANIFEST, "");
        loading.feed(text);
        loading.is_damaged()
    };
    assert!((0..RELEASED.len()).all(|len| is_damaged(&RELEASED.as_bytes()[..len])));
    assert!(is_damaged(&[0; 500]) && is_damaged(RELEASED.replace("\"size\"", "\"sizf\"").as_bytes()));
    for text in [RELEASED, "old\n", "[1]", r#"{"version": 2, "label": "c/7"}"#, r#"{"label": "c/7"}"#] {
        assert!(!is_damaged(text.as_bytes()), "{text}");
    }
}
