use std::os::unix::fs::MetadataExt;

use forebay_object::Tier;
use forebay_tier::evict::blocks::Encoder;
use forebay_tier::upload::{Entry, FORMAT, Hex, Inode, Locator, Manifest, Packer, Record, Span, Value};
use forebay_types::{ByteRange, FsId, Uuid};
use forebay_wire::store::StoreSettings;

use super::*;

const HOLE: u64 = 1 << 20;

/// Writes an upload with `d/sparse`, its hard link `again`, the symlink `link`, and the file `last`. Returns it with
/// the path of its pack.
fn upload(store: &Path) -> (Repository, PathBuf) {
    let locator = Locator::new(&format!("file://{}", store.display()), Uuid::NIL, FsId(1), FsId::FIRST_SNAPSHOT);
    let mut packer = Packer::new(Uuid::NIL);
    let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
    for (id, kind, size, entries) in [
        (1, Kind::Directory, 0, vec![("d", 2), ("again", 3), ("link", 4), ("last", 5)]),
        (2, Kind::Directory, 0, vec![("sparse", 3)]),
        (3, Kind::File, 2 * HOLE, vec![]),
        (4, Kind::Symlink, 0, vec![]),
        (5, Kind::File, 2 * HOLE, vec![]),
    ] {
        let target = Hex(if kind == Kind::Symlink { b"d/sparse".to_vec() } else { Vec::new() });
        let inode = Inode { kind, mode: 0o750, uid, gid, size, mtime: Time(1000, 0), rdev: 0, sealed: false, target };
        packer.record(Record { id, part: 0, at: 0, value: Some(Value::Inode(inode)) });
        packer.record(Record { id, part: 1, at: 0, value: Some(Value::Atime(Time(2000, 0))) });
        for (at, (name, child)) in entries.into_iter().enumerate() {
            let entry = Entry { name: Hex(name.as_bytes().to_vec()), id: child };
            packer.record(Record { id, part: 3, at: at as u64, value: Some(Value::Entry(entry)) });
        }
        if kind == Kind::File {
            let span = Span { range: ByteRange::new(HOLE, 40_000), extents: Vec::new() };
            packer.data(id, &span, None, &[id as u8; 40_000]);
        }
    }
    let manifest = Manifest {
        format: FORMAT,
        cluster: Uuid::NIL.to_string(),
        fs: 1,
        number: 0,
        filesystem: "f".into(),
        snapshot: "s".into(),
        time_s: 0,
        compression: "none".into(),
        root: 1,
        files: 3,
        bytes: 80_000,
        layers: vec![packer.finish()],
        key: None,
    };
    let put = |key: String, data: &[u8]| {
        let path = store.join(&key);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, Encoder::new(&key, data.len() as u64).encode(data)).unwrap();
        path
    };
    put(locator.manifest_key(), &manifest.encode());
    let paths: Vec<PathBuf> =
        packer.take().iter().map(|sealed| put(locator.key(&sealed.object.key), &sealed.data)).collect();
    let tier = Tier::open_with(&locator.root, &StoreSettings::default(), None).unwrap();
    (Repository::new(tier, locator), paths[0].clone())
}

#[tokio::test]
async fn extract_restores_a_tree_and_leaves_out_only_the_damaged_file() {
    let (temp, output) = (tempfile::tempdir().unwrap(), Output::new(true));
    let (repository, pack) = upload(&temp.path().join("store"));
    let out = temp.path().join("out");
    run(&repository, &out, &output).await.unwrap();
    let mut expected = vec![0_u8; 2 * HOLE as usize];
    expected[HOLE as usize..][..40_000].fill(3);
    assert!(fs::read(out.join("link")).unwrap() == expected);
    for path in ["", "d", "d/sparse"] {
        let found = out.join(path).metadata().unwrap();
        assert_eq!((found.mode() & 0o7777, found.mtime()), (0o750, 1000), "{path}");
    }
    assert_eq!(out.join("again").metadata().unwrap().nlink(), 2);
    assert!(format!("{:#}", run(&repository, &out, &output).await.unwrap_err()).contains("not empty"));

    File::options().write(true).open(&pack).unwrap().write_all_at(&[0], 70_000).unwrap();
    let out = temp.path().join("damaged");
    let error = format!("{:#}", run(&repository, &out, &output).await.unwrap_err());
    assert!(error.contains(pack.to_str().unwrap()), "{error}");
    assert!(!out.join("last").exists() && fs::read(out.join("again")).unwrap() == expected);
}
