//! Addresses, drives and the cluster key change while a mount writes and verifies files.

use forebay_tests::cluster::{DIR, KEY, MOUNT, PORT};
use forebay_tests::node::{Node, own_program};
use forebay_tests::paths::{DISK, LOG};
use forebay_tests::process::Daemon;
use forebay_tests::{ClusterSettings, Mounted, User, wait};
use serde_json::Value;

use super::{SOON, done, host, mirror, refused, settled};

/// Writes, flushes and reads back files that are large enough to need chunks. It exits at the first error.
const WRITER: &str = r#"
import os, random, time
os.chdir("/mnt/forebay/alice")
def check(n):
    with open(f"f{n}", "rb") as f:
        os.posix_fadvise(f.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert f.read() == random.Random(n).randbytes(300_000), n
count = 0
while not os.path.exists("/run/lab/shared/stop"):
    with open(f"f{count}", "xb") as f:
        f.write(random.Random(count).randbytes(300_000))
        f.flush()
        os.fsync(f.fileno())
    check(count // 2)
    count += 1
    print("wrote", flush=True)
    time.sleep(0.05)
for n in range(count):
    check(n)
print("all well")
"#;

struct Writer(Daemon);

impl Writer {
    fn start(at: &Mounted) -> Self {
        at.run(0, "true").unwrap();
        let recipe = |node: &Node| Ok(node.command("/usr/bin/python3").args(["-c", WRITER]).user(&User::alice()));
        let writer = Self(Daemon::start(at.client(0), "writer", recipe).unwrap());
        writer.wait_progress();
        writer
    }

    /// Waits until a whole file has been written after this call.
    fn wait_progress(&self) {
        let count = || self.0.log_text().matches("wrote").count();
        let before = count();
        self.0.wait_ready(SOON, || count() > before + 1).unwrap();
    }

    fn end(self, at: &Mounted) {
        self.wait_progress();
        std::fs::write(at.lab.shared().join("stop"), "").unwrap();
        wait::until_true("the writer has ended", SOON, || !self.0.runs().unwrap()).unwrap();
        assert!(self.0.log_text().ends_with("all well\n"), "{}", self.0.log_end());
    }
}

/// Runs a command that must fail as invalid usage, and returns its message.
fn refusal(at: &Mounted, args: &[&str]) -> String {
    let output = at.cluster.forebay(&at.cluster.hosts()[0]).unwrap().args(args).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{args:?}: {}{}", output.stdout, output.stderr);
    output.stderr
}

fn wait_reply(at: &Mounted, what: &str, args: &[&str], wanted: impl Fn(&Value) -> bool) {
    wait::until(what, SOON, || {
        let reply = at.cluster.ask(args)?;
        Ok(if wanted(&reply) { wait::Seen::Yes(()) } else { wait::Seen::NotYet(reply.to_string()) })
    })
    .unwrap();
}

fn has_event(at: &Mounted, text: &str) -> bool {
    at.cluster.ask(&["events"]).unwrap().to_string().contains(text)
}

/// Restarts a host of [`mirror`] on `port`, and returns its new address.
fn restart_on(at: &mut Mounted, name: &str, port: u16) -> String {
    let node = at.lab.node(name);
    let address = format!("{}:{port}", node.address());
    restart_listening(at, name, address.clone(), port);
    address
}

fn restart_listening(at: &mut Mounted, name: &str, listen: String, port: u16) {
    let node = at.lab.node(name);
    let recipe = move |node: &Node| {
        Ok(own_program(node, "forebayd")?
            .args(["--dir", DIR, "--name", node.name(), "--key", KEY, "--listen", &listen])
            .args(["--drive", &format!("{DISK}/drive0:1024MiB")]))
    };
    let daemon = at.cluster.daemon(name);
    daemon.kill().unwrap();
    *daemon = Daemon::start(&node, &format!("forebayd-{port}"), recipe).unwrap();
    daemon.wait_log("listening", SOON).unwrap();
}

fn wait_at(at: &Mounted, name: &str, address: &str) {
    let is_there = |status: &Value| host(status, name)["address"] == address && host(status, name)["up"] == true;
    at.wait_status("the host is up at its new address", |status| settled(status) && is_there(status)).unwrap();
}

#[test]
fn first_host_gets_a_drive_and_then_another_address() {
    let mut at = Mounted::start(1, &mirror(3, 0, 2)).unwrap();
    let writer = Writer::start(&at);
    std::fs::write(at.cluster.hosts()[0].disk().join("data"), "precious").unwrap();
    for (path, expected) in [("data:64MiB", "already exists"), ("drive0", "already in use"), ("none", "does not exist")]
    {
        let said = refusal(&at, &["cluster", "drive", "add", "s1", &format!("{DISK}/{path}")]);
        assert!(said.contains(expected), "{said}");
    }
    assert_eq!(std::fs::read(at.cluster.hosts()[0].disk().join("data")).unwrap(), b"precious");
    let added = at.cluster.ask(&["cluster", "drive", "add", "s1", &format!("{DISK}/drive1:1024MiB")]).unwrap();
    let is_used = |drives: &Value| {
        let is_it = |drive: &&Value| drive["uuid"] == added[0]["uuid"] && drive["state"] == "active";
        drives.as_array().unwrap().iter().find(is_it).is_some_and(|drive| drive["chunks"].as_u64() > Some(0))
    };
    wait_reply(&at, "the new drive has chunks", &["cluster", "drive", "list"], is_used);

    let id = host(&at.cluster.ask(&["status"]).unwrap(), "s1")["id"].clone();
    let address = restart_on(&mut at, "s1", PORT + 1);
    assert!(refused(&at, &["set-address", &address, &address]).contains("twice"));
    assert!(done(&at, &["set-address", &address]).contains(&format!("host s1 is at {address}")));
    wait_at(&at, "s1", &address);
    assert_eq!(host(&at.cluster.ask(&["status"]).unwrap(), "s1")["id"], id);
    assert!(has_event(&at, "changed the address of host s1"));
    let daemon = at.cluster.daemon("s1");
    daemon.wait_ready(SOON, || daemon.log_text().matches("drive opened").count() == 2).unwrap();
    wait_reply(&at, "the added drive is back", &["cluster", "drive", "list"], is_used);
    writer.end(&at);
}

/// The bytes that a node has sent and received on its open connections to the hosts in each of two networks.
fn traffic(node: &Node, networks: &[String; 2]) -> [u64; 2] {
    networks.each_ref().map(|network| {
        let listed = node.shell(&User::root(), &format!("ss -Hti dst {network}.0.0/16 dport = :{PORT}")).unwrap();
        let counts = listed.split_whitespace().filter_map(|word| word.split_once(':'));
        let counts = counts.filter(|(name, _)| ["bytes_acked", "bytes_received"].contains(name));
        counts.map(|(_, bytes)| bytes.parse::<u64>().unwrap()).sum()
    })
}

#[test]
fn two_rails_share_the_traffic_and_either_may_fail() {
    let mut at = Mounted::start(1, &mirror(3, 0, 2)).unwrap();
    at.lab.expect_logged(forebay_tests::logs::provoked::HOST_OUTAGE);
    at.cluster.unmount(at.client(0)).unwrap();
    for name in at.cluster.names() {
        restart_listening(&mut at, &name, format!("0.0.0.0:{PORT}"), PORT);
    }
    at.wait_status("the shards have leaders", settled).unwrap();
    let (hosts, client) = (at.cluster.hosts(), at.client(0));
    let [a, b, ..] = client.address().octets();
    let networks = [format!("{a}.{b}"), "10.222".to_owned()];
    let second = |node: &Node| node.address().to_string().replacen(&networks[0], &networks[1], 1);
    for node in hosts.iter().chain([client]) {
        node.shell(&User::root(), &format!("ip address add {}/16 dev eth0", second(node))).unwrap();
    }
    let mixed = format!("{}:{PORT}+{}:{PORT}", hosts[0].address(), second(&hosts[1]));
    assert!(refused(&at, &["set-address", &mixed]).contains("another host"));
    let both = Vec::from_iter(hosts.iter().map(|node| format!("{}:{PORT}+{}:{PORT}", node.address(), second(node))));
    done(&at, &["set-address", &both[0], &both[1], &both[2]]);
    at.cluster.mount(client).unwrap();

    let is_shared = || {
        let before = traffic(client, &networks);
        at.run(0, "dd if=/dev/urandom of=large bs=1M count=16 conv=fsync; dd if=large of=/dev/null bs=1M iflag=direct")
            .unwrap();
        let after = traffic(client, &networks);
        let [first, second] = [0, 1].map(|rail| after[rail].saturating_sub(before[rail]));
        println!("the rails have carried {first} and {second} bytes");
        first + second >= 32 << 20 && first.min(second) * 5 >= (first + second) * 2
    };
    assert!(is_shared());
    let writer = Writer::start(&at);
    for network in &networks {
        // The hosts answer nothing there, as behind a dead switch.
        let route = |verb: &str| {
            let script = format!("for half in 0 128; do ip route {verb} blackhole {network}.$half.0/17; done");
            hosts.iter().for_each(|node| drop(node.shell(&User::root(), &script).unwrap()));
        };
        route("add");
        (0..3).for_each(|_| writer.wait_progress());
        route("del");
        wait::until_true("both rails are used again", SOON, is_shared).unwrap();
    }
    writer.end(&at);
    at.check_sound().unwrap();
}

#[test]
fn long_majority_changes_address_at_once() {
    let mut at = Mounted::start(1, &mirror(3, 0, 2)).unwrap();
    let writer = Writer::start(&at);
    let moved = ["s2", "s3"].map(|name| restart_on(&mut at, name, PORT + 1));
    done(&at, &["set-address", &moved[0], &moved[1]]);
    wait_at(&at, "s2", &moved[0]);
    wait_at(&at, "s3", &moved[1]);
    writer.wait_progress();
    // Without the only host that it was mounted from, the client must use the new addresses.
    at.cluster.kill(&["s1"]).unwrap();
    writer.wait_progress();
    at.cluster.restart(&["s1"]).unwrap();
    writer.end(&at);
    at.check_sound().unwrap();
}

#[test]
fn long_only_host_changes_address() {
    let mut at = Mounted::start(1, &ClusterSettings { code: "1+0".into(), ..mirror(1, 0, 2) }).unwrap();
    let ip = at.cluster.hosts()[0].address();
    at.cluster.unmount(at.client(0)).unwrap();
    let mount = format!("mount -t forebay {ip}:{PORT},{ip}:{}/demo {MOUNT} -o key={KEY},log={LOG}/both.log", PORT + 1);
    at.client(0).shell(&User::root(), &mount).unwrap();
    let writer = Writer::start(&at);
    let address = restart_on(&mut at, "s1", PORT + 1);
    done(&at, &["set-address", &address]);
    writer.wait_progress();
    at.cluster.restart(&["s1"]).unwrap();
    writer.end(&at);
}

/// Copies the first host's key file to `nodes`.
fn copy_key(at: &Mounted, nodes: &[Node]) {
    let text = at.cluster.hosts()[0].shell(&User::root(), &format!("cat {KEY}")).unwrap();
    for node in nodes {
        node.command("install").args(["-m", "600", "/dev/stdin", KEY]).input(text.clone()).run().unwrap();
    }
}

#[test]
fn cluster_key_is_rotated_under_load() {
    const STATUS: &[&str] = &["cluster", "key", "status"];
    let at = Mounted::start(1, &mirror(3, 0, 2)).unwrap();
    // The last step connects with the retired key.
    at.lab.expect_logged(&["it has another cluster key"]);
    let (first, others) = at.cluster.hosts().split_first().unwrap();
    first.shell(&User::root(), &format!("cp -p {KEY} {KEY}.old")).unwrap();
    let writer = Writer::start(&at);

    let added = at.cluster.ask(&["cluster", "key", "add"]).unwrap();
    let (old, new) = (added["keys"][0].as_str().unwrap(), added["key"].as_str().unwrap());
    assert!(refusal(&at, &["cluster", "key", "promote", new]).contains("does not have key"));
    copy_key(&at, others);
    wait_reply(&at, "every host has the new key", STATUS, |status| status["keys"][1]["can_promote"] == true);

    at.cluster.ask(&["cluster", "key", "promote", new]).unwrap();
    copy_key(&at, others);
    let all_hosts = |status: &Value, holds: &dyn Fn(&Value) -> bool| {
        status["hosts"].as_array().unwrap().iter().all(|host| holds(&host["keys"]))
    };
    let is_current = |status: &Value| all_hosts(status, &|keys| keys[0]["fingerprint"] == new);
    wait_reply(&at, "the new key is current on every host", STATUS, is_current);
    // The mount has only the old key so far.
    writer.wait_progress();
    assert!(refusal(&at, &["cluster", "key", "retire", old]).contains("still used by"));
    copy_key(&at, &at.clients);
    wait_reply(&at, "nothing uses the old key", STATUS, |status| status["keys"][1]["can_retire"] == true);

    at.cluster.ask(&["cluster", "key", "retire", old]).unwrap();
    copy_key(&at, others);
    copy_key(&at, &at.clients);
    wait_reply(&at, "the old key is gone", STATUS, |status| {
        is_current(status) && all_hosts(status, &|keys| keys[1].is_null())
    });
    let hosts = at.cluster.addresses().join(",");
    let outdated = own_program(first, "forebay").unwrap().args(["--hosts", &hosts, "--key", &format!("{KEY}.old")]);
    let output = outdated.args(["fs", "list"]).output().unwrap();
    assert!(!output.status.success() && output.stderr.contains("refused our cluster key"), "{}", output.stderr);
    assert!(has_event(&at, &format!("retired cluster key {old}")));
    writer.end(&at);
}
