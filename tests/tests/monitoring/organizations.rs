//! Organizations in the API and on the command line.

use forebay_tests::cluster::KEY;
use forebay_tests::logs::provoked;
use forebay_tests::node::own_program;
use forebay_tests::{ClusterSettings, Daemon, Mounted, Node, script};
use serde_json::{Value, json};

use super::api::{ADMIN, SOON, call, printed};

pub const SITE: &str = "/run/lab/disk/site.toml";

/// A cluster under `enforce`, with the organizations `ours` and `theirs`. Its client is the administrator's machine.
pub struct Shared(pub Mounted);

impl Shared {
    pub fn start() -> Self {
        let settings = ClusterSettings { hosts: 1, code: "1+0".into(), shards: 2, encrypt: true, ..Default::default() };
        let at = Self(Mounted::start(1, &settings).unwrap());
        at.run(&format!(
            "umount $M; fb cluster auth enforce; fb org create ours --capacity 10GiB; fb org create theirs --capacity 10GiB
            mkdir -p {ADMIN}; cd {ADMIN}
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout admin.key -out admin.crt \
                -subj /CN=lab -addext subjectAltName=IP:127.0.0.1"
        ));
        at
    }

    #[track_caller]
    pub fn run(&self, text: &str) -> String {
        let said = script::run(&self.0.cluster, self.0.client(0), text, 3 * SOON);
        said.unwrap_or_else(|error| panic!("{error}")).trim().to_owned()
    }

    /// Starts the admin daemon with more lines of site.toml. Returns it, and the URL of its API.
    pub fn serve(&self, name: &str, more: &str) -> (Daemon, String) {
        let site = format!(
            "schema = 1\n[cluster]\nname = 'c'\n[storage]\nhosts = {:?}\nfilesystem = 'demo'\nkey_file = '{KEY}'\n\
             [admin]\nlisten = '127.0.0.1:0'\ncertificate = '{ADMIN}/admin.crt'\nkey = '{ADMIN}/admin.key'\n\
             tokens = '{ADMIN}/tokens.json'\nstate = '{ADMIN}/{name}'\n{more}",
            self.0.cluster.addresses()
        );
        self.0.client(0).command("tee").arg(SITE).input(site).run().unwrap();
        let serve = |node: &Node| Ok(own_program(node, "forebay")?.args(["--site", SITE, "admin", "serve"]));
        let daemon = Daemon::start(self.0.client(0), &format!("forebay-admin-{name}"), serve).unwrap();
        let url = printed(&daemon, "serving ") + "api/v1/";
        (daemon, url)
    }

    pub fn token(&self, flags: &str) -> String {
        self.run(&format!("forebay --site {SITE} admin token create {flags}"))
    }
}

/// Everything that the organization `theirs` has. Each name contains "hidden".
const THEIRS: &str = r#"
fb fs group create hidden-group --org theirs --encrypt; fb fs create hidden --group hidden-group --capacity 1GiB
fb credential create hidden-nodes --role node --fs hidden --file $T/hidden.key
fb fs group access add hidden-group --credential hidden-nodes
fb fs snapshot create hidden hidden-snapshot; fb fs snapshot schedule set hidden hidden-schedule --every 1d --keep 2
fb fs tier attach hidden hidden-tier file://$COLD; fb fs quota set hidden --user 7 --hard-limit 1MiB
fb s3 bucket add hidden-bucket hidden --file-mode 600; fb s3 key create --user 7 --bucket hidden-bucket
"#;
const STATE: &str = "fb s3 bucket list; fb s3 key list
    fb credential list; fb fs group list; fb fs group access list hidden-group; fb fs access list hidden
    fb fs snapshot schedule list hidden; field '[s[\"name\"] for s in j]' fs snapshot list hidden; fb fs tier list hidden
    fb fs quota list hidden; fb fs tier policy show hidden; fb org list";

/// A body with which a route does something, for a filesystem of one's own.
fn body_of(method: &str, path: &str) -> Value {
    let url = "file:///run/lab/cold/x/";
    match (method, path.rsplit('/').next().unwrap()) {
        ("post", "filesystems") => json!({ "name": "new", "group": "hidden-group", "capacity": "1MiB" }),
        ("post", "groups") => json!({ "name": "new", "org": "theirs" }),
        ("post", "credentials") => json!({ "name": "new", "role": "node", "fs": ["hidden"] }),
        ("post", "buckets") => json!({ "name": "new", "place": "hidden" }),
        ("post", "s3-keys") => json!({ "user": "7", "org": "theirs" }),
        ("post", "clones") => json!({ "source": "hidden@hidden-snapshot", "name": "new" }),
        ("post", "snapshots") => json!({ "name": "new" }),
        ("post", "rules") => json!({ "address": "192.0.2.0/24" }),
        ("post", "restore") | ("delete", "{fs}") => json!({ "yes": true }),
        ("post", "import" | "export") => json!({ "url": url, "path": "/x" }),
        ("post", "recall" | "evict") => json!({ "path": "/" }),
        ("put", "purge") => json!({ "path": ["/"], "after": "60d" }),
        ("put", "quotas") => json!({ "user": "7", "hard_limit": "1GiB" }),
        ("delete", "quotas") => json!({ "user": 7 }),
        ("put", "{schedule}") => json!({ "every": "1h", "keep": "1" }),
        ("patch", "{fs}" | "{group}") => json!({ "compression": "zstd" }),
        _ => json!({}),
    }
}

#[test]
fn a_token_sees_and_changes_nothing_of_another_organization() {
    let at = Shared::start();
    at.run(THEIRS);
    let (_daemon, base) = at.serve("main", "");
    let (ours, reader) = (at.token("ours --role org-admin --org ours"), at.token("reader --role read-only --org ours"));
    let api = |token: &str, method: &str, path: &str, body: Value| {
        if ["GET", "DELETE"].contains(&method) {
            let query = body.as_object().into_iter().flatten().map(|(name, value)| format!("?{name}={value}"));
            return call(at.0.client(0), token, method, &format!("{base}{path}{}", query.collect::<String>()), "");
        }
        call(at.0.client(0), token, method, &format!("{base}{path}"), &body.to_string())
    };
    let create = |name: &str| api(&ours, "POST", "filesystems", json!({ "name": name, "capacity": "6GiB" }));
    let [first, second] = std::thread::scope(|scope| {
        ["a", "b"].map(|name| scope.spawn(move || create(name))).map(|it| it.join().unwrap())
    });
    let (own, refusal) = if first.0 == 200 { ("a", second) } else { ("b", first) };
    assert!(refusal.0 == 400 && refusal.1.to_string().contains("has 4GiB of its 10GiB left"), "{refusal:?}");
    assert_eq!(api(&reader, "POST", &format!("filesystems/{own}/snapshots"), json!({ "name": "s" })).0, 403);
    assert_eq!(api(&ours, "POST", &format!("filesystems/{own}/snapshots"), json!({ "name": "s" })).0, 200);
    assert_eq!(api(&reader, "GET", "filesystems", Value::Null).1[0]["name"], own);

    assert_eq!(
        api(&ours, "POST", "buckets", json!({ "name": "mine", "place": own, "file_mode": "660" })).1["file_mode"],
        "660"
    );
    let key = api(&ours, "POST", "s3-keys", json!({ "user": "7", "bucket": ["mine/run7/"] })).1;
    assert_eq!(api(&reader, "GET", "s3-keys", Value::Null).1[0]["buckets"], json!(["mine/run7/"]), "{key}");
    assert_eq!(api(&ours, "DELETE", &format!("s3-keys/{}", key["id"].as_str().unwrap()), Value::Null).0, 200);

    let (before, document) = (at.run(STATE), api("", "GET", "openapi.json", Value::Null).1);
    let names = [("fs", "hidden"), ("org", "theirs"), ("credential", "hidden-nodes"), ("rule", "1"), ("job", "1")];
    for (template, methods) in document["paths"].as_object().unwrap().iter().filter(|(it, _)| !it.ends_with("login")) {
        let path = names
            .iter()
            .fold(template.replace("/api/v1/", ""), |it, (key, name)| it.replace(&format!("{{{key}}}"), name));
        let path = path.replace('{', "hidden-").replace('}', "");
        for method in methods.as_object().unwrap().keys() {
            let (status, reply) = api(&ours, &method.to_uppercase(), &path, body_of(method, template));
            let is_list = method == "get" && status == 200 && !template.contains('{');
            // The event log has this token's own attempts, which name what they tried.
            let shows_theirs =
                path != "events" && ["hidden", "theirs", "demo"].iter().any(|it| reply.to_string().contains(it));
            assert!(
                if is_list { !shows_theirs } else { [403, 404].contains(&status) },
                "{method} {path}: {status} {reply}"
            );
        }
    }
    assert_eq!(at.run(STATE), before);
    let events = api(&ours, "GET", "events?limit=1000", Value::Null).1;
    let events = events["events"].as_array().unwrap();
    assert!(events.iter().any(|it| it["text"].as_str().unwrap().contains("(for token:ours)")), "{events:?}");
    for event in events.iter().filter(|it| it.to_string().contains("hidden")) {
        assert!(event["actor"].as_str().unwrap().starts_with("credential api-"), "{event}");
    }

    // A token of a lost cluster, whose organization had the same name and number.
    let other = r#"s/("cluster": *")[^"]*/\1lost/g"#;
    at.run(&format!("cd {ADMIN}; cp -a tokens.json saved; sed -Ei '{other}' tokens.json"));
    assert_eq!(api(&ours, "GET", "filesystems", Value::Null).0, 401);
    at.run(&format!("cd {ADMIN}; mv saved tokens.json"));
    assert_eq!(api(&ours, "GET", "filesystems", Value::Null).0, 200);

    at.0.lab.expect_logged(provoked::ENDED_SESSIONS);
    at.run(&format!("fb fs snapshot delete {own} s; within 30 fb fs delete {own} --yes; within 90 fb org delete ours"));
    assert_eq!(api(&ours, "GET", "filesystems", Value::Null).0, 401);
}

#[test]
fn an_organizations_administrator_manages_it_within_its_capacity() {
    let at = Shared::start();
    at.run(THEIRS);
    at.run(
        r#"
fb credential create boss --role org-admin --org ours --file $T/boss.key; cluster_key=$KEY; KEY=$T/boss.key
refused 'needs a capacity' fb fs create work
fb fs group create safe --encrypt --compression none; fb fs create work --group safe --capacity 8MiB
test $(field 'j["encrypted"]' fs show work) = True
fb credential init work --prefix ours --dir $T
mount -t forebay $HOSTS/work $M -o key=$T/ours-nodes.key,log=/dev/null
noise $M/file 1M; is_full() { says 'quota|space' dd if=/dev/urandom of=$M/big$SECONDS bs=1M count=16 conv=fsync; }
within 60 is_full; rm $M/big*
fb fs update work --capacity 4GiB; within 60 dd if=/dev/urandom of=$M/big bs=1M count=16 conv=fsync status=none
fb fs snapshot create work first; fb fs clone work@first copy
refused 'has 2GiB of its 10GiB left' fb fs clone work@first third
refused 'has 6GiB of its 10GiB left' fb fs update work --capacity 7GiB
fb fs access add copy --credential ours-nodes --ro; KEY=$T/ours-nodes.key mount_fs copy /mnt/copy
cmp $M/file /mnt/copy/file; umount /mnt/copy; within 60 fb fs delete copy --yes
fb fs quota set work --user 7 --hard-limit 1MiB

for words in 'org update ours --capacity 1TiB' "fs tier attach work cold file://$COLD" 'cluster auth open' 'fs rewrap'; do
    refused 'cluster key' fb $words
done
refused . fb fs access add work --credential hidden-nodes
KEY=$T/hidden.key refused 'no export rule' mount_fs work /mnt/copy
fb fs list >$T/seen; fb credential list >>$T/seen; fb fs group list >>$T/seen; fb org list >>$T/seen
! grep -E 'hidden|theirs|demo' $T/seen || fail 'it sees another organization'

FOREBAY_ACTOR=root fb fs snapshot create work second
KEY=$cluster_key
field '[e["actor"] for e in j if "second" in e["text"]][0]' events | grep -x 'credential boss'
says 'credential ours-nodes.*fetched the key' fb events --category access
refused 'delete its filesystems first' fb org delete ours
refused 'shrink them first' fb org update ours --capacity 1GiB
"#,
    );
}
