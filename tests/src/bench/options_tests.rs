use super::*;

fn parse(line: &str) -> Result<Options, String> {
    Options::parse(line.split_whitespace().map(str::to_owned))
}

#[test]
fn everything_is_optional() {
    assert_eq!(parse(""), Ok(Options::default()));
    assert_eq!((Options::default().entries, Options::default().files), (200_000, 5000));
}

#[test]
fn peers_are_a_list_without_repetition() {
    let options =
        parse("--peers gluster,mfs,gluster,ceph --entries 20000 --files 50 --only md,shared --json out --one-host")
            .expect("valid");
    assert_eq!(options.peers, [Peer::Gluster, Peer::Mfs, Peer::Ceph]);
    assert_eq!((options.entries, options.files), (20_000, 50));
    assert_eq!(options.only, ["md", "shared"]);
    assert!(options.one_host && !Options::default().one_host);
    assert!(!options.trusted_network && parse("--trusted-network").expect("valid").trusted_network);
    assert!(options.wants("md") && options.wants("shared") && !options.wants("small") && !options.wants(SCALE));
    assert_eq!(options.json, Some(PathBuf::from("out")));
}

#[test]
fn invalid_arguments_are_reported() {
    let refused = |line: &str| parse(line).expect_err("refused");
    assert_eq!(refused("--peers gluster,nfs"), "there is no peer \"nfs\"; there are: gluster, mfs, ceph");
    assert!(refused("--only md,fio").starts_with("there is no group fio; there are: seq, "));
    assert_eq!(refused("--entries 0"), "--entries needs a number above 0, not \"0\"");
    assert_eq!(refused("--runs 0"), "--runs needs a number above 0, not \"0\"");
    assert_eq!(refused("--against old --runs 3"), "--against takes only --pairs and --json");
    assert_eq!(refused("--json"), "--json needs a file");
    assert_eq!(refused("--against old --only md"), "--against takes only --pairs and --json");
    assert_eq!(refused("--pairs 30"), "--pairs needs --against, and at least 20");
    assert_eq!(refused("--fast"), "unknown argument --fast");
}

#[test]
fn scaling_is_measured_only_when_named() {
    assert!(!Options::default().wants(SCALE) && !Options::default().wants(DIRECTORY));
    assert!(Options::default().wants("md"));
    let only = parse("--only scale").expect("valid");
    assert!(only.wants(SCALE) && !only.wants("md"));
}

#[test]
fn cross_node_patterns_are_measured_only_when_named() {
    assert!(!Options::default().wants(CROSS_NODE));
    let only = parse("--only cross_node").expect("valid");
    assert!(only.wants(CROSS_NODE) && !only.wants("md") && !only.wants("rand"));
}

#[test]
fn staging_selects_its_parts_and_only_by_name() {
    let parts = [STAGING_RATES, STAGING_HOSTS, STAGING_IMPORT];
    let wanted = |line: &str| parts.map(|part| parse(line).expect("valid").wants(part));
    assert_eq!(wanted(""), [false; 3]);
    assert_eq!(wanted("--only staging"), [true; 3]);
    assert_eq!(wanted("--only staging_hosts"), [false, true, false]);
    assert_eq!(parse("--objects 5").expect("valid").objects, 5);
}
