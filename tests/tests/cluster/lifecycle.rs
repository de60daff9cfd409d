//! Cluster lifecycle: data survives a restart of every process, and each rejection names its cause and the fix.

use std::time::Duration;

use forebay_tests::node::own_program;
use forebay_tests::{Cluster, ClusterSettings, Lab, Mounted, User, wait};

const SOON: Duration = Duration::from_secs(90);

#[test]
fn data_survives_the_death_of_every_process() {
    let mut at = Mounted::start(2, &ClusterSettings { drive_mib: 512, ..ClusterSettings::default() }).unwrap();
    let make = "mkdir -p tree; for i in $(seq 120); do mkdir -p tree/$((i % 9)); head -c $((i * 1009)) /dev/urandom >tree/$((i % 9))/f$i; done
        ln -s f9 tree/0/link; ln tree/1/f1 tree/hard; setfattr -n user.k -v v tree/1/f1; chmod 600 tree/1/f1; head -c 30000000 /dev/urandom >tree/big
        touch -d '2001-02-03 04:05:06 UTC' tree/2/f2; sync -f .";
    at.run(0, make).unwrap();
    let picture = "find tree -printf '%P %y %m %s %n %u %l\\n' | sort; find tree -type f | sort | xargs sha256sum
        getfattr --only-values -n user.k tree/hard; stat -c %Y tree/2/f2";
    let before = at.run(0, picture).unwrap();
    let names = at.cluster.names();
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
    at.cluster.kill(&all).unwrap();
    // A mounted client resumes by itself when the hosts are back.
    at.cluster.restart(&all).unwrap();
    at.cluster.wait_down(&[], SOON).unwrap();
    assert_eq!(at.run(0, picture).unwrap(), before);
    at.run(0, "echo after >tree/after; sync tree/after").unwrap();
    assert_eq!(at.run(1, "cat tree/after; rm tree/after").unwrap(), "after\n");
    // Kill the clients as well, with no clean shutdown anywhere.
    at.cluster.kill(&all).unwrap();
    for client in &at.clients {
        client
            .shell(&User::root(), "pkill -9 -x forebay-guard; pkill -9 -x forebay-client; umount -l /mnt/forebay")
            .unwrap();
    }
    at.cluster.restart(&all).unwrap();
    at.clients.iter().try_for_each(|client| at.cluster.mount(client)).unwrap();
    assert_eq!(at.run(1, picture).unwrap(), before);
    at.cluster.daemon("s1").stop(SOON).unwrap();
    at.cluster.restart(&["s1"]).unwrap();
    assert_eq!(at.run(0, picture).unwrap(), before);
}

/// A peer with the next protocol version. It reads the other side's greeting, sends its own and closes.
const NEWER: &str = "
import socket, struct, sys
s = socket.create_server(('0.0.0.0', 7999)); print('up', flush=True)
while True:
    c, _ = s.accept(); theirs = c.recv(42, socket.MSG_WAITALL)
    c.sendall(theirs[:8] + struct.pack('<H', struct.unpack('<H', theirs[8:10])[0] + 1) + bytes(32)); c.close()
";
/// A client with an older protocol version. It prints the host's reply.
const OLDER: &str = "
import socket, struct, sys
c = socket.create_connection((sys.argv[1], 7000), 20); c.sendall(b'forebay\\n' + struct.pack('<H', 0) + bytes(32))
got = b''
while True:
    more = c.recv(1000)
    if not more: break
    got += more
print(got[:8] == b'forebay\\n', len(got))
";

#[test]
fn errors_name_their_cause_and_fix() {
    let mut at = Mounted::start(1, &ClusterSettings { drive_mib: 1024, ..ClusterSettings::default() }).unwrap();
    at.lab.expect_logged(&["connection refused"]);
    let c1 = at.client(0).clone();
    twice_on_one_directory(&at);
    let refused = |command: forebay_tests::NodeCommand, words: &[&str]| {
        let line = command.line();
        let output = command.output().unwrap();
        let said = output.stdout + &output.stderr;
        assert!(!output.status.success(), "{line} was not refused: {said}");
        for word in words {
            assert!(said.contains(word), "{line}: no {word:?} in {said}");
        }
        output.status.code()
    };
    // Wrong keys.
    own_program(&c1, "forebay").unwrap().args(["cluster", "keygen", "/tmp/other.key"]).run().unwrap();
    let other = |key: &str| {
        let hosts = at.cluster.addresses().join(",");
        own_program(&c1, "forebay").unwrap().args(["--hosts", &hosts, "--key", key, "status"]).deadline(SOON)
    };
    assert_eq!(refused(other("/tmp/other.key"), &["refused our cluster key", "is the key file"]), Some(2));
    assert_eq!(refused(other("/tmp/none.key"), &["/tmp/none.key"]), Some(2));
    c1.shell(
        &User::root(),
        "mkdir -p /mnt/second /mnt/third; cp /tmp/other.key /tmp/open.key; chmod 644 /tmp/open.key; touch /mnt/file",
    )
    .unwrap();
    assert_eq!(refused(other("/tmp/open.key"), &["chmod 600 /tmp/open.key"]), Some(2));
    a_host_without_the_key_is_refused(&at);
    refused(
        own_program(&c1, "forebay").unwrap().args(["cluster", "keygen", "/tmp/other.key"]),
        &["/tmp/other.key exists"],
    );
    // Mounts.
    let source = |fs: &str| format!("{}/{fs}", at.cluster.addresses().join(","));
    let mount = |fs: &str, point: &str, options: &str| {
        let line = ["-t", "forebay", &source(fs), point, "-o", options].map(str::to_owned);
        c1.command("mount").args(line).deadline(SOON)
    };
    let key = "key=/etc/forebay/cluster.key,log=/tmp/log,timeo=20";
    let stranger = "key=/tmp/other.key,log=/tmp/log,node_socket=none,timeo=20";
    let alone = format!("{key},node_socket=none");
    for (fs, point, options, words, code) in [
        ("demo", "/mnt/second", stranger, &["cluster key", "is the key file"][..], 32),
        ("nope", "/mnt/second", &alone, &["nope", "demo"], 32),
        ("demo", "/mnt/forebay", &alone, &["/mnt/forebay", "in use", "umount it first"], 32),
        ("demo/missing", "/mnt/second", key, &["/missing", "name a directory that exists"], 32),
        ("demo", "/mnt/missing", &alone, &["/mnt/missing"], 32),
        ("demo", "/mnt/file", &alone, &["/mnt/file"], 32),
        ("demo", "/mnt/second", "colour=blue", &["colour"], 1),
    ] {
        assert_eq!(refused(mount(fs, point, options), words), Some(code), "{fs} on {point} with {options}");
    }
    // CLI errors list the valid names.
    let ask = |args: &[&str]| at.cluster.forebay(&c1).unwrap().args(args);
    assert_eq!(refused(ask(&["fs", "recall", "nope", "/x"]), &["nope", "demo"]), Some(2));
    assert_eq!(refused(ask(&["fs", "tier", "list", "nope"]), &["nope", "demo"]), Some(2));
    assert_eq!(refused(ask(&["fs", "recall", "demo", "/no/such"]), &["/no/such", "demo"]), Some(3));
    assert_eq!(refused(ask(&["cluster", "drive", "add", "s99"]), &["s99", "s1, s2"]), Some(2));
    assert_eq!(refused(ask(&["cluster", "drive", "add", "s1"]), &["no new drive", "drive add s1 /dev/"]), Some(2));
    assert_eq!(refused(ask(&["cluster", "drive", "remove", "drive-1"]), &["drive-1", "drain it"]), Some(2));
    assert_eq!(refused(ask(&["cluster", "drive", "drain", "drive-99"]), &["drive-99"]), Some(2));
    assert_eq!(refused(ask(&["cluster", "drive", "drain", "first"]), &["'first'", "drive-7"]), Some(2));
    assert_eq!(refused(ask(&["cluster", "set", "--scrub-every", "0s"]), &["never"]), Some(2));
    let listed = ask(&["cluster", "drive", "list"]).run().unwrap();
    assert!(listed.contains("drive-6") && listed.contains("active"), "{listed}");
    mount("demo", "/mnt/third", &format!("{key},node_socket=none,ro")).run().unwrap();
    refused(c1.command("touch").arg("/mnt/third/x"), &["Read-only"]);
    c1.command("umount").arg("/mnt/third").run().unwrap();
    // Versions.
    let address = at.cluster.hosts()[0].address().to_string();
    let said = c1.command("python3").args(["-c", OLDER, &address]).run().unwrap();
    assert_eq!(said, "True 10\n", "an older client receives the version, and nothing else");
    let host = at.cluster.daemon("s1");
    host.wait_log("upgrade the older one", SOON).unwrap();
    let newer = c1.command("python3").args(["-c", NEWER]).spawn(&c1.log_path("newer")).unwrap();
    wait::until_true("the newer peer listens", SOON, || {
        std::fs::read_to_string(c1.log_path("newer")).is_ok_and(|text| text.contains("up"))
    })
    .unwrap();
    let ask = own_program(&c1, "forebay").unwrap().args([
        "--hosts",
        "127.0.0.1:7999",
        "--key",
        "/etc/forebay/cluster.key",
        "status",
    ]);
    assert_eq!(refused(ask.deadline(SOON), &["version", "upgrade the older one"]), Some(9));
    newer.kill().unwrap();
    let nobody = own_program(&c1, "forebay").unwrap().args([
        "--hosts",
        "127.0.0.1:7998",
        "--key",
        "/etc/forebay/cluster.key",
        "status",
    ]);
    assert_eq!(refused(nobody.deadline(SOON), &["127.0.0.1:7998"]), Some(8));
    at.run(0, "echo still >works; cat works").unwrap();
}

/// Checks that a second daemon cannot use a host's directory or its drive.
fn twice_on_one_directory(at: &Mounted) {
    let host = &at.cluster.hosts()[5];
    let second = |dir: &str, drive: &str| {
        let forebayd = own_program(host, "forebayd").unwrap().args([
            "--dir",
            dir,
            "--name",
            "twin",
            "--key",
            "/etc/forebay/cluster.key",
        ]);
        let output = forebayd.args(["--listen", "127.0.0.1:7444", "--drive", drive]).deadline(SOON).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "a second forebayd ran: {}", output.stderr);
        output.stdout + &output.stderr
    };
    let said = second("/run/lab/disk/forebay", "/run/lab/disk/drive9:600MiB");
    assert!(said.contains("/run/lab/disk/forebay") && said.contains("use"), "{said}");
    let said = second("/run/lab/disk/elsewhere", "/run/lab/disk/drive0:600MiB");
    assert!(said.contains("/run/lab/disk/drive0"), "{said}");
}

/// Checks that a storage host with a different key cannot join a cluster, and that one without a key does not start.
fn a_host_without_the_key_is_refused(at: &Mounted) {
    let host = &at.cluster.hosts()[4];
    let forebayd = |key: &str| {
        let forebayd = own_program(host, "forebayd").unwrap().args(["--dir", "/run/lab/disk/stranger", "--key", key]);
        forebayd.args(["--listen", "0.0.0.0:7445", "--name", "stranger", "--drive", "/run/lab/disk/d:600MiB"])
    };
    let output = forebayd("/tmp/none.key").deadline(SOON).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", output.stderr);
    assert!((output.stdout + &output.stderr).contains("/tmp/none.key"));
    own_program(host, "forebay").unwrap().args(["cluster", "keygen", "/tmp/strange.key"]).run().unwrap();
    let log = host.log_path("stranger");
    let stranger = forebayd("/tmp/strange.key").spawn(&log).unwrap();
    let text = || std::fs::read_to_string(&log).unwrap_or_default();
    wait::until_true("the stranger listens", SOON, || text().contains("listening")).unwrap();
    let create = own_program(host, "forebay").unwrap().args(["--key", "/etc/forebay/cluster.key", "cluster", "create"]);
    let create = create.args(["--name", "other", "--ec", "1+1"]).arg(format!("{}:7445", host.address()));
    let output = create.deadline(SOON).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", output.stderr);
    assert!(output.stderr.contains("refused our cluster key"), "{}", output.stderr);
    stranger.kill().unwrap();
}

#[test]
fn cluster_create_needs_enough_unused_hosts() {
    let lab = Lab::builder().storage_hosts(6).start().unwrap();
    let cluster = Cluster::unformed(&lab, &ClusterSettings { drive_mib: 1024, ..ClusterSettings::default() }).unwrap();
    let create = |code: &str, hosts: &[String]| {
        let forebay = own_program(&lab.node("s1"), "forebay").unwrap().args([
            "--key",
            "/etc/forebay/cluster.key",
            "cluster",
            "create",
            "--name",
            "lab",
        ]);
        let output = forebay.args(["--ec", code, "--shards", "8"]).args(hosts).deadline(SOON).output().unwrap();
        (output.status.code(), output.stdout + &output.stderr)
    };
    let (code, said) = create("4+2", &cluster.addresses()[..5]);
    assert!(code == Some(2) && said.contains('6'), "five hosts cannot carry 4+2: {said}");
    cluster.form().unwrap();
    let (code, said) = create("4+2", &cluster.addresses());
    assert!(code == Some(2) && said.contains("already belongs to cluster"), "{said}");
    let status = cluster.ask(&["status"]).unwrap();
    assert_eq!(status["geometry"], "4+2");
    assert_eq!(status["hosts"].as_array().map(Vec::len), Some(6));
    // Each shard has five replicas, and the hosts' replica counts differ by at most one.
    let shards = status["shards"].as_array().unwrap();
    let replicas = |shard: &serde_json::Value| shard["replicas"].as_array().map(Vec::len);
    assert!(shards.len() == 8 && shards.iter().all(|shard| replicas(shard) == Some(5)), "{shards:?}");
    let on = |host: u64| {
        shards.iter().filter(|shard| shard["replicas"].as_array().is_some_and(|all| all.contains(&host.into()))).count()
    };
    assert!((1..=6).all(|host| (6..=7).contains(&on(host))), "{shards:?}");
    assert_eq!(cluster.ask(&["fs", "list"]).unwrap()[0]["name"], "demo");
}

#[test]
fn mounts_behave_as_usual() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    at.cluster.ask(&["fs", "create", "other"]).unwrap();
    let root = |script: &str| {
        let (hosts, options) = (at.cluster.addresses().join(","), "key=/etc/forebay/cluster.key,log=/tmp/log");
        let script = format!("H={hosts}; O={options}; {script}");
        at.client(0).command("/bin/bash").args(["-euc", &script]).deadline(SOON).run().unwrap()
    };
    let socket_holder = || {
        let status = own_program(at.client(0), "forebay").unwrap().args(["local", "status"]).run().unwrap();
        status.split(' ').next().unwrap().to_owned()
    };
    // A second filesystem, with the flags that an automounter passes.
    root("mkdir /mnt/other /mnt/sub; mount -n -s -v -t forebay -o $O,nobrowse $H/other /mnt/other; touch /mnt/other/x");
    assert_eq!(socket_holder(), "demo");
    // A subdirectory shows the changes of another client, and `mount -a` recognises it.
    let listed = root(
        r#"mkdir -p /mnt/forebay/a/b; echo one >/mnt/forebay/a/b/f
        echo "$H/demo/a/b /mnt/sub fuse.forebay $O,timeo=50 0 0" >/tmp/fstab
        mount -T /tmp/fstab -a; mount -T /tmp/fstab -a
        cat /mnt/sub/f; echo two >/mnt/sub/g; cat /mnt/forebay/a/b/g
        rm /mnt/forebay/a/b/f; chmod 750 /mnt/forebay/a/b; ls /mnt/sub; stat -c %a /mnt/sub"#,
    );
    assert_eq!(listed, "one\ntwo\ng\n750\n");
    // Remounts, with and without a line in fstab.
    for (mount, dir) in [("mount -T /tmp/fstab", "/mnt/sub"), ("mount", "/mnt/other")] {
        let said = root(&format!(
            "{mount} -o remount,ro {dir}; touch {dir}/y 2>&1 || true; {mount} -o remount,rw {dir}; touch {dir}/y
            {mount} -o remount,timeo=7 {dir} 2>&1 || true"
        ));
        assert!(said.contains("Read-only") && said.contains("'timeo=7' cannot be set"), "{said}");
    }
    // A mount that names the socket takes it from one that has it by default.
    root("umount /mnt/other; mount -t forebay -o $O,node_socket=/run/forebay/node.sock $H/other /mnt/other");
    assert_eq!(socket_holder(), "other");
    assert_eq!(root("umount -a -t fuse.forebay,fuseblk.forebay; grep -c '[.]forebay ' /proc/mounts || true"), "0\n");
}
