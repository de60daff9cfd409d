//! Jobs with their users' own S3 keys, on a store that lets only its user into each home, and with the site's key.

use std::time::Duration;

use forebay_tests::node::own_program;
use forebay_tests::site::{SITE_FILE, cold_folder};
use forebay_tests::{Cluster, ClusterSettings, Daemon, Lab, Site, User, paths, script};

const SOON: Duration = Duration::from_secs(180);
const SECRET: &str = "hush-hush";

#[test]
fn each_users_transfers_are_signed_with_that_users_keys() {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
    let settings = ClusterSettings { code: "2+1".into(), shards: 2, encrypt: true, ..ClusterSettings::default() };
    let mut cluster = Cluster::start(&lab, &settings).unwrap();
    cluster.secure().unwrap();
    let (bucket, host) = (cold_folder(&lab.cold(), "cold").unwrap(), &cluster.hosts()[0]);
    let store = Daemon::start(host, "forebay-s3-server", |node| {
        let listen = format!("{}:9000", node.address());
        let server = own_program(node, "forebay-s3-server")?.args(["--root", paths::COLD, "--listen", &listen]);
        Ok(server.args(["--access-key", "site", "--secret-key", SECRET, "--user", "alice", "--user", "bob"]))
    })
    .unwrap();
    store.wait_log("listening at", SOON).unwrap();
    let admin = |text: &str| script::run(&cluster, host, text, SOON).unwrap();
    let write_keys = |name: &str| {
        format!(
            "printf '[default]\\naws_access_key_id={name}\\naws_secret_access_key={SECRET}\\n' | install -m 600 /dev/stdin /tmp/{name}"
        )
    };
    let (keys, address) = (write_keys("site"), host.address());
    admin(&format!(
        "{keys}; fb fs tier attach demo cold s3://cold --endpoint http://{address}:9000 --credentials /tmp/site"
    ));
    let site = Site::start(&lab, &cluster).unwrap();
    let forebay = |user: &User, line: &str| {
        let command = own_program(&lab.node("n1"), "forebay").unwrap().args(["--site", SITE_FILE, "job"]);
        command.args(line.split(' ')).user(user).deadline(SOON).run().map_err(|error| error.to_string())
    };
    let submit = |user: &User, from: &str, to: &str| {
        let script = format!(
            "#!/bin/bash -e\n#SBATCH -o /dev/null\n#FOREBAY in s3://cold/home/{from}/data/ as=data\n\
             #FOREBAY scratch\n#FOREBAY out work:copy/ s3://cold/home/{to}/%j/\nmkdir $FOREBAY_WORK/copy; cp $FOREBAY_IN_DATA/file $FOREBAY_WORK/copy\n"
        );
        site.slurm.submit(user, &script, &[]).unwrap()
    };
    let copies = |user: &User, name: &str| {
        let job = submit(user, name, name);
        forebay(user, &format!("wait {job} --for out")).unwrap();
        assert!(
            std::fs::read_to_string(bucket.join(format!("home/{name}/{job}/file"))).unwrap() == name.repeat(100_000)
        );
    };

    let (alice, bob) = (User::alice(), User::bob());
    for (user, name) in [(&alice, "alice"), (&bob, "bob")] {
        std::fs::write(cold_folder(&bucket, &format!("home/{name}/data")).unwrap().join("file"), name.repeat(100_000))
            .unwrap();
        lab.node("n1").shell(user, &write_keys(name)).unwrap();
        forebay(user, &format!("credentials set s3://cold/home/{name}/ /tmp/{name}")).unwrap();
        assert_eq!(forebay(user, "credentials list").unwrap().matches("s3://").count(), 1);
        copies(user, name);
    }
    assert!(forebay(&bob, "credentials set s3://other/ /tmp/bob").unwrap_err().contains("E-KEYS"));
    // The next job finds the input cold, and has it recalled.
    admin("fb fs evict demo /");
    copies(&alice, "alice");
    // Stage-in looks for the manifest of an export above its source, and does without one that it may not read.
    let log = store.log_text();
    assert!(log.lines().skip(1).all(|line| line.contains("_forebay_manifest") && !line.contains("site")), "{log}");

    // The hot copy of alice's input is not bob's to use.
    let job = submit(&bob, "alice", "bob");
    assert!(forebay(&bob, &format!("wait {job}")).unwrap_err().contains("E-IN-403"));
    assert!(store.log_text().contains("refused site"));
    assert!(forebay(&User::root(), &format!("cancel {job}")).unwrap_err().contains("E-CALL-ROOT"));

    forebay(&bob, "credentials remove s3://cold/home/bob/").unwrap();
    assert!(forebay(&bob, &format!("wait {}", submit(&bob, "bob", "bob"))).unwrap_err().contains("E-IN-403"));
    assert!(!admin("fb events; fb fs tier list demo; fb --json status").contains(SECRET));
    for place in [paths::LOG, forebay_tests::cluster::DIR] {
        admin(&format!("! grep -rlsF -D skip {SECRET} {place} >&2"));
    }
    site.assert_none_drained().unwrap();
}

#[test]
fn jobs_wait_while_the_store_refuses_the_sites_key_and_go_on_after_the_repair() {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
    let cluster = Cluster::start(&lab, &ClusterSettings::small()).unwrap();
    let (bucket, host) = (cold_folder(&lab.cold(), "cold").unwrap(), &cluster.hosts()[0]);
    std::fs::write(cold_folder(&bucket, "data").unwrap().join("file"), "input").unwrap();
    let serve = |name: &str, flags: &'static [&str]| {
        let store = Daemon::start(host, name, move |node| {
            let listen = format!("{}:9000", node.address());
            let server = own_program(node, "forebay-s3-server")?.args(["--root", paths::COLD, "--listen", &listen]);
            Ok(server.args(["--access-key", "site", "--secret-key"]).args(flags.iter().copied()))
        });
        store.inspect(|store| store.wait_log("listening at", SOON).unwrap()).unwrap()
    };
    let run = |text: &str| script::run(&cluster, &lab.node("ctl"), text, SOON).unwrap();
    let with_key = |secret: &str, command: &str| {
        let keys = format!("printf 'access_key=site\\nsecret_key={secret}\\n' | install -m 600 /dev/stdin /tmp/keys");
        let flags = format!("--endpoint http://{}:9000 --credentials /tmp/keys", host.address());
        script::run(&cluster, host, &format!("{keys}; fb fs tier {command} {flags}"), SOON).unwrap()
    };
    let store = serve("first-store", &["old"]);
    with_key("old", "attach demo cold s3://cold");
    let site = Site::start(&lab, &cluster).unwrap();
    store.kill().unwrap();

    let store = serve("store-with-a-new-key", &["new"]);
    let script = "#!/bin/bash -e\n#SBATCH -o /dev/null\n#FOREBAY in s3://cold/data/ as=data\n#FOREBAY scratch\n\
        #FOREBAY out work:file s3://cold/result\ncp $FOREBAY_IN_DATA/file $FOREBAY_WORK\n\
        until test -e /run/lab/shared/end; do sleep 0.2; done\n";
    let job = site.slurm.submit(&User::alice(), script, &[]).unwrap();
    run(&format!("within 60 says 'not working.*E-INFRA-STORE' forebay job status {job}"));
    with_key("new", "update demo cold");
    run(&format!("within 90 says RUNNING forebay job status {job}"));
    store.kill().unwrap();

    let store = serve("read-only-store", &["new", "--read-only"]);
    run(&format!("touch $T/end; within 60 says 'not working.*E-INFRA-STORE' forebay job status {job}"));
    run(&format!("within 60 says 'staging-blocked.*job {job}: .*not working' fb alerts"));
    store.kill().unwrap();
    let _store = serve("repaired-store", &["new"]);
    run(&format!("forebay job wait {job} --for out; test \"$(fb alerts | grep -c staging-blocked)\" = 0"));
    assert_eq!(std::fs::read_to_string(bucket.join("result")).unwrap(), "input");
}
