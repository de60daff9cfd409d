//! Object stores as cold tiers, through the command line: attach, update, several gateways, other clouds, uploads.

mod azurite;
mod encryption;
mod radosgw;
mod uploads;
mod vault;

use std::time::Duration;

use forebay_tests::cluster::DIR;
use forebay_tests::node::own_program;
use forebay_tests::{ClusterSettings, Daemon, Mounted, Node, User, paths, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(120);
const SECRET: &str = "hush-hush";
const CREDENTIALS: &str = "/run/lab/shared/credentials";

/// Starts three hosts and a client. The store runs on the client's node.
fn start() -> Mounted {
    let settings = ClusterSettings { shards: 2, ..ClusterSettings::small() };
    Mounted::start(1, &settings).unwrap()
}

fn shell(node: &Node, script: &str) -> String {
    node.command("/bin/bash").args(["-euo", "pipefail", "-c", script]).deadline(SOON).run().unwrap()
}

fn write_credentials(at: &Mounted, text: &str) {
    at.client(0).command("install").args(["-m", "600", "/dev/stdin", CREDENTIALS]).input(text).run().unwrap();
}

/// Runs `forebay --json`, and returns its exit code and all its output.
fn forebay(at: &Mounted, words: &str) -> (i32, String) {
    let command = at.cluster.forebay(at.client(0)).unwrap().arg("--json").args(words.split(' '));
    let output = command.deadline(4 * SOON).output().unwrap();
    let text = output.stdout + &output.stderr;
    assert!(!text.contains(SECRET), "{text}");
    (output.status.code().unwrap(), text)
}

fn succeeds(at: &Mounted, words: &str) -> Value {
    let (code, text) = forebay(at, words);
    assert_eq!(code, 0, "{words}: {text}");
    serde_json::from_str(text.lines().next().unwrap()).unwrap()
}

fn fails(at: &Mounted, words: &str, code: i32, cause: &str) {
    let (found, text) = forebay(at, words);
    assert!(found == code && text.contains(cause), "{words}: {found}: {text}");
}

fn assert_all_works(report: &Value) {
    for feature in ["list", "write", "multipart", "conditional_write", "read", "metadata", "delete"] {
        assert_eq!(report["supports"][feature]["ok"], true, "{feature}: {report}");
    }
}

/// Writes `large` files of `mib` MiB and `small` small ones to `/alice/data`, and notes their checksums.
fn write_data(at: &Mounted, (large, mib): (u32, u32), small: u32) {
    let script = format!(
        "mkdir -p 'data/a b' && cd data
        bytes() {{ head -c $2 /dev/zero | openssl enc -aes-128-ctr -K $(printf %032x $1) -iv $(printf %032x $2); }}
        for n in $(seq {large}); do bytes $n $(({mib} << 20)) > large$n; done
        for n in $(seq {small}); do bytes $n $((n * 999)) > \"a b/é+%$n\"; done
        find . -type f -exec sha256sum {{}} + > ../sums; sync -f ."
    );
    at.run(0, &script).unwrap();
}

fn verify(at: &Mounted, directory: &str) {
    shell(at.client(0), &format!("cd /mnt/forebay/{directory} && sha256sum -c --quiet /mnt/forebay/alice/sums"));
}

fn host_logs(at: &Mounted) -> String {
    at.cluster.hosts().iter().map(|host| std::fs::read_to_string(host.log_path("forebayd")).unwrap()).collect()
}

fn s3_server(node: &Node, access_key: &'static str, port: u16, flags: &'static [&str]) -> Daemon {
    let server = Daemon::start(node, access_key, move |node| {
        let listen = format!("{}:{port}", node.address());
        let server = own_program(node, "forebay-s3-server")?.args(["--root", paths::COLD, "--listen", &listen]);
        Ok(server.args(["--access-key", access_key, "--secret-key", SECRET]).args(flags))
    });
    let server = server.unwrap();
    server.wait_log("listening at", SOON).unwrap();
    server
}

/// Starts a server whose buckets are at `https://BUCKET.store.test:9443`, with a certificate of a private CA.
fn private_s3_server(at: &Mounted) -> Daemon {
    let node = at.client(0);
    shell(
        node,
        "cd /run/lab/shared; new='req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
        openssl $new -keyout ca.key -out ca.pem -subj /CN=lab
        openssl $new -keyout store.key -out store.crt -subj /CN=store -CA ca.pem -CAkey ca.key \
            -addext 'subjectAltName=DNS:*.store.test' -addext basicConstraints=CA:FALSE
        cat store.crt store.key > store.pem",
    );
    for host in at.cluster.hosts() {
        shell(host, &format!("echo '{} cold.store.test warm.store.test' >> /etc/hosts", node.address()));
    }
    s3_server(node, "first", 9443, &["--tls", "/run/lab/shared/store.pem", "--domain", "store.test:9443"])
}

#[test]
fn attach_tries_the_store_and_update_replaces_its_settings() {
    let at = start();
    let node = at.client(0);
    at.cold_folder("cold").unwrap();
    let first = private_s3_server(&at);
    let profile =
        |name: &str| format!("[{name}]\r\naws_access_key_id = {name}\r\naws_secret_access_key = {SECRET}\r\n");
    write_credentials(&at, &format!("\u{feff}{}{}", profile("first"), profile("second")));

    let flags = format!("--credentials {CREDENTIALS} --addressing virtual-host --endpoint https://store.test:9443");
    let (attach, trusted) = ("fs tier attach demo cold", format!("{flags} --ca-file /run/lab/shared/ca.pem"));
    let plain = format!("{}:9000", node.address());
    fails(&at, &format!("{attach} s3://cold --endpoint {plain}"), 2, "has no scheme");
    fails(&at, &format!("{attach} s3://cold --endpoint http://{plain}"), 8, "refused");
    fails(&at, &format!("{attach} s3://cold {flags}"), 2, "--profile, of first, second");
    fails(&at, &format!("{attach} s3://cold {flags} --profile first"), 3, "certificate");
    fails(&at, &format!("{attach} s3://cold {trusted} --profile second"), 3, "check the tier's credentials");
    fails(&at, &format!("{attach} s3://warm {trusted} --profile first"), 3, "s3://warm does not exist");
    fails(&at, &format!("{attach} file:///run/lab/cold/typo/new"), 3, "does not exist");
    assert_eq!(succeeds(&at, "fs tier list demo"), serde_json::json!([]));
    let attached = succeeds(&at, &format!("{attach} s3://cold {trusted} --profile first --sse s3"));
    assert_all_works(&attached);

    // The record that a host leaves when it is killed during an upload.
    let record = format!("{DIR}/uploads/1/killed");
    let upload = "key\\n00000000-0000-4000-8000-000000000000\\n";
    shell(&at.cluster.hosts()[0], &format!("printf '{upload}' > /tmp/record; install -D /tmp/record {record}"));
    write_data(&at, (1, 9), 3);
    succeeds(&at, "fs export demo /alice/data s3://cold/out/");
    succeeds(&at, "fs evict demo /alice/data");

    let _second = s3_server(node, "second", 9000, &[]);
    let update = format!("fs tier update demo cold --endpoint http://{plain} --addressing path");
    fails(&at, &update, 3, "is unchanged");
    assert_all_works(&succeeds(&at, "fs tier check demo cold"));
    let updated = succeeds(&at, &format!("{update} --credentials {CREDENTIALS} --profile second"));
    assert_eq!(updated["id"], attached["id"]);
    first.kill().unwrap();
    verify(&at, "alice/data");
    succeeds(&at, "fs import demo s3://cold/out/ /back");
    verify(&at, "back");
    let is_gone = || at.cluster.hosts()[0].shell(&User::root(), &format!("test ! -e {record}")).is_ok();
    wait::until_true("the abandoned upload is aborted", SOON, is_gone).unwrap();
    assert!(!host_logs(&at).contains(SECRET));
}

#[test]
fn a_store_that_begins_to_refuse_its_key_raises_an_alert() {
    let at = start();
    let node = at.client(0);
    at.cold_folder("cold").unwrap();
    let mut server = s3_server(node, "first", 9000, &[]);
    write_credentials(&at, &format!("access_key=first\nsecret_key={SECRET}\n"));
    let flags = format!("--credentials {CREDENTIALS} --endpoint http://{}:9000", node.address());
    succeeds(&at, &format!("fs tier attach demo cold s3://cold {flags}"));
    server.kill().unwrap();
    let refusing = s3_server(node, "second", 9000, &["--user", "first"]);
    encryption::run(&at, "within 60 says 'tier-unreachable.*used to allow' fb alerts");
    refusing.kill().unwrap();
    let read_only = s3_server(node, "first", 9000, &["--read-only"]);
    encryption::run(&at, "within 60 says 'tier-unreachable.*was denied' fb alerts");
    read_only.kill().unwrap();
    server.restart().unwrap();
    encryption::run(&at, "within 60 fb status --check");
}
