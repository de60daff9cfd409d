use super::*;

fn seeds(text: &str) -> Vec<String> {
    MountSource::parse(text).unwrap().seeds
}

#[test]
fn sources() {
    let source = MountSource::parse("s1,10.0.0.2:7441/scratch").unwrap();
    assert_eq!(source.seeds, ["s1:7440", "10.0.0.2:7441"]);
    assert_eq!(source.filesystem, "scratch");
    assert_eq!(source.text, "s1,10.0.0.2:7441/scratch");
    assert_eq!(seeds("[fd00::1]:7441,[fd00::2],fd00::3/x"), ["[fd00::1]:7441", "[fd00::2]:7440", "[fd00::3]:7440"]);
}

#[test]
fn source_may_name_a_subdirectory() {
    let source = MountSource::parse("s1/scratch//a/./b/").unwrap();
    assert_eq!((source.filesystem.as_str(), source.subdirectory.as_deref()), ("scratch", Some("a/b")));
    assert_eq!(MountSource::parse("s1/scratch/").unwrap().subdirectory, None);
    assert!(MountSource::parse("s1/scratch/a/../b").unwrap_err().to_string().contains("'..'"));
}

#[test]
fn invalid_sources_show_the_syntax() {
    for text in ["", "s1", "s1/", "/scratch", "s1,/scratch", "s1:/scratch", "s1:0/x", "s1:99999/x", "a b/x", "s1:x/y"] {
        let error = MountSource::parse(text).unwrap_err();
        assert!(error.to_string().contains("HOST[:PORT][,HOST...]/FILESYSTEM"), "{text}: {error}");
        assert_eq!(error.exit_code(), 1);
    }
}

#[test]
fn parses_own_and_generic_options() {
    let options = "rw,noatime,nodiratime,_netdev,noauto,user,x-systemd.automount,x-a=b,timeo=5,key=/k,node_socket=none,log=/l,name=n1,\
         cache=/nvme,cache_size=2GiB,passthrough=3GiB,read_around=0,read_ahead=32MiB,max_background=64,nconnect=4,\
         dir_times=lazy,export,delegate=off,journal=off";
    let options = MountOptions::parse(options, false).unwrap();
    let expected = MountOptions {
        no_atime: true,
        no_dir_atime: true,
        delegate: false,
        journal: false,
        timeout: Duration::from_secs(5),
        key: "/k".into(),
        node_socket: None,
        log: "/l".into(),
        name: Some("n1".into()),
        cache: Some(("/nvme".into(), 2 << 30)),
        passthrough: Some(("/nvme".into(), 3 << 30)),
        read_around: Some(0),
        read_ahead: Some(32 << 20),
        max_background: Some(64),
        chunk_connections: Some(4),
        lazy_directory_times: true,
        export: true,
        ..MountOptions::default()
    };
    assert_eq!(options, expected);
    assert_eq!(MountOptions::parse("", false).unwrap(), MountOptions::default());
}

#[test]
fn later_conflicting_option_wins() {
    assert!(MountOptions::parse("rw,ro", false).unwrap().read_only);
    assert!(!MountOptions::parse("ro,rw", false).unwrap().read_only);
    let takeovers = |list| MountOptions::parse(list, false).unwrap().takeovers;
    assert_eq!(["", "restart=off", "restart=off,restart=on", "restart=7"].map(takeovers), [2, 0, 2, 7]);
    let default = MountOptions::default();
    assert!(!default.suid && !default.dev && default.exec && default.hard);
    let blkdev = |list| MountOptions::parse(list, false).unwrap().blkdev;
    assert_eq!(
        ["", "blkdev", "blkdev=off", "blkdev=on,blkdev=auto"].map(blkdev),
        [None, Some(true), Some(false), None]
    );
}

#[test]
fn the_shown_source_is_a_path_to_a_file() {
    let shown = |text: &str| MountSource::parse(text).unwrap().shown();
    assert_eq!(["s1,s2:7/fs", "s1/fs/", "s1/fs/a//b/."].map(shown), ["s1,s2:7/fs", "s1/fs", "s1/fs/a/b"]);
    assert_eq!(shown(&format!("{}/fs", ["storage"; 40].join(","))), format!("{}/fs", ["storage"; 32].join(",")));
}

#[test]
fn invalid_options_are_explained() {
    for (list, part) in [
        ("ro,fast", "there are ro"),
        ("timeo=0", "from 1 to 86400"),
        ("timeo=x", "from 1 to 86400"),
        ("key=relative", "absolute path"),
        ("name=", "empty"),
        ("colour=red", "there are"),
        ("cache=/nvme", "needs cache_size=SIZE"),
        ("cache_size=1GiB", "needs cache=DIRECTORY"),
        ("passthrough=1GiB", "needs cache=DIRECTORY"),
        ("cache=nvme,cache_size=1GiB", "absolute path"),
        ("cache=/nvme,cache_size=much", "is not a size"),
        ("cache=/nvme,cache_size=1MiB", "64 MiB at least"),
        ("read_around=much", "is not a size"),
        ("read_ahead=2GiB", "1 GiB at most"),
        ("max_background=1", "from 16 to 65535"),
        ("nconnect=0", "from 1 to 16"),
        ("dir_times", "needs a value, as in dir_times=exact|lazy"),
        ("dir_times=never", "exact or lazy"),
        ("delegate=no", "on or off"),
        ("restart=often", "on, off"),
        ("restart=3,journal=off", "needs journal=on"),
        ("datasets=relative", "absolute path"),
        ("rdma=yes", "auto, off or require"),
    ] {
        let text = MountOptions::parse(list, false).unwrap_err().to_string();
        assert!(text.contains(part), "{list}: {text}");
    }
    assert!(MountOptions::parse("fast,colour=red", true).is_ok());
    assert!(MountOptions::parse("timeo=0", true).is_err());
}

#[test]
fn dataset_directory_depends_on_options_and_node_socket() {
    let dir = |list| MountOptions::parse(list, false).unwrap().dataset_directory(Path::new("/mnt/forebay"));
    assert_eq!(dir(""), Ok("/mnt/forebay-datasets".into()));
    assert_eq!(dir("node_socket=none,datasets=/data"), Ok("/data".into()));
    assert!(dir("datasets=none").unwrap_err().contains("datasets=none"));
    assert!(dir("node_socket=none").unwrap_err().contains("node_socket=none"));
}
