//! What the packets between the real programs show.

use std::time::Duration;

use forebay_tests::{Cluster, ClusterSettings, Lab, script};

const SOON: Duration = Duration::from_secs(120);

/// `shown` prints what the first host's packets show of a file and of a tier that it creates.
const SCRIPT: &str = r#"
export -f fb
work='
    data() { python3 -c "import os; os.write(1, b\"\".join(b\"chunk-data\" + os.urandom(9000) for _ in range(99)))"; }
    echo inline-data >$M/file-name-$0; data >$M/large-$0; sync $M/file-name-$0 $M/large-$0
    printf "access_key=dummy\nsecret_key=tier-secret\n" >$T/credentials; chmod 600 $T/credentials
    fb fs tier attach demo $0 s3://$0 --endpoint http://127.0.0.1:9000 --credentials $T/credentials --no-check'
shown() { in_clear 'chunk-data inline-data file-name tier-secret' bash -euc "$work" $1; }
shown default
fb cluster auth open >&2
shown trusted
fb cluster auth enforce >&2
shown enforced"#;

#[test]
fn a_new_cluster_shows_nothing_and_a_trusted_network_only_chunks() {
    let lab = Lab::builder().storage_hosts(3).start().unwrap();
    let cluster = Cluster::unformed(&lab, &ClusterSettings::small()).unwrap();
    let run = |text: &str| script::run(&cluster, &cluster.hosts()[0], text, SOON).unwrap_or_else(|it| panic!("{it}"));
    let create = "forebay --key $KEY cluster create --name cluster-name --ec 2+1 --shards 2 ${HOSTS//,/ }";
    assert_eq!(run(&format!("in_clear cluster-name {create}")), "\n");
    assert_eq!(cluster.ask(&["cluster", "auth", "status"]).unwrap()["mode"], "enforce");
    cluster.ask(&["fs", "create", cluster.filesystem(), "--compression", "none"]).unwrap();
    cluster.mount(&cluster.hosts()[0]).unwrap();
    assert_eq!(run(SCRIPT), "\nchunk-data\n\n");
}
