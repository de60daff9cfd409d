//! Setting and enforcing quotas, on two nodes.

use std::time::Duration;

use forebay_tests::{ClusterSettings, Mounted, User};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(60);

/// Runs `forebay fs quota args…` as root on the first client.
fn quota(at: &Mounted, args: &[&str]) -> (Option<i32>, String) {
    let command = at.cluster.forebay(at.client(0)).unwrap().args(["fs", "quota"]).args(args).deadline(SOON);
    let output = command.output().unwrap();
    (output.status.code(), output.stdout + &output.stderr)
}

fn done(at: &Mounted, args: &[&str]) -> String {
    let (code, said) = quota(at, args);
    assert_eq!(code, Some(0), "{args:?}: {said}");
    said
}

/// An owner's row in `forebay fs quota list`.
fn row(at: &Mounted, owner: &str) -> Value {
    let said = done(at, &["list", at.cluster.filesystem(), "--all", "--json"]);
    let rows: Value = serde_json::from_str(&said).unwrap();
    let rows = rows.as_array().unwrap().clone();
    rows.into_iter().find(|row| row["owner"] == owner).unwrap_or_else(|| panic!("{owner} is not listed: {said}"))
}

/// Runs a script as alice on a client and returns its output, ignoring its exit status.
fn try_it(at: &Mounted, place: usize, script: &str) -> String {
    at.run(place, &format!("({script}) 2>&1 || true")).unwrap()
}

#[test]
fn no_other_call_drops_the_bytes_that_fitted_into_a_quota() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    done(&at, &["set", at.cluster.filesystem(), "--user", "alice", "--hard-limit", "4MiB"]);
    let calls = [
        "os.utime(f, (1, 1))",
        "os.fchmod(f, 0o600)",
        "os.ftruncate(f, 6 << 20)",
        "os.posix_fallocate(f, 0, 1)",
        "os.setxattr(f, 'user.a', b'b')",
        "os.copy_file_range(os.open('f', os.O_RDONLY), os.open('g', os.O_WRONLY | os.O_CREAT), 1)",
        "os.close(os.open('f', os.O_RDONLY)); os.stat('f'); os.utime('.')",
        "os.close(os.open('f', os.O_WRONLY))",
        "os.fsync(os.open('f', os.O_RDONLY))",
    ];
    for call in calls {
        let write = "f, data = os.open('f', os.O_WRONLY | os.O_CREAT), os.urandom(5 << 20); n = os.write(f, data)";
        let check = "os.fsync(f); os.close(f); print(0 < n <= 4 << 20, open('f', 'rb').read(n) == data[:n])";
        let program = format!("import os\n{write}\ntry: {call}\nexcept OSError: pass\n{check}");
        assert_eq!(try_it(&at, 0, &format!("rm -f f g; python3 -c \"{program}\"")), "True True\n", "{call}");
    }
}

/// Writes up to 200 MiB, and prints the calls that fail. The arguments are the flags of `open` and the size of a write.
const WRITE_ON: &str = r#"
import os, sys
flags, size = eval(sys.argv[1]), int(sys.argv[2])
f, data, failed = os.open('f', os.O_WRONLY | os.O_CREAT | flags), os.urandom(size), []
def write_all(rest):
    while rest: rest = rest[os.write(f, rest):]
try:
    for _ in range((200 << 20) // size): write_all(memoryview(data))
except OSError: failed.append('write')
written = os.lseek(f, 0, os.SEEK_CUR)
for name, call in ('fsync', os.fsync), ('close', os.close):
    try: call(f)
    except OSError: failed.append(name)
assert os.path.getsize('f') == written
print(*failed)
"#;

/// The kernel splits these writes into requests, and drops the error of any request but the first.
#[test]
fn the_quota_error_of_a_large_write_reaches_the_program() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    done(&at, &["set", at.cluster.filesystem(), "--user", "alice", "--hard-limit", "4MiB"]);
    for (flags, size) in [("0", 200 << 20), ("0", 4 << 20), ("0", 1_000_000), ("os.O_APPEND", 200 << 20)] {
        let said = try_it(&at, 0, &format!("rm -f f; python3 - {flags} {size} <<'END'{WRITE_ON}END\n"));
        assert_eq!(said.trim(), "write", "writes of {size} bytes with flags {flags}");
    }
}

#[test]
fn user_directory_and_job_quotas_apply_on_every_node() {
    let at = Mounted::start(2, &ClusterSettings { drive_mib: 512, ..ClusterSettings::small() }).unwrap();
    let fs = at.cluster.filesystem().to_owned();
    let fs = fs.as_str();
    // A user quota, set by a name that only this node can resolve.
    assert!(
        done(&at, &["set", fs, "--user", "alice", "--hard-limit", "12MiB", "--hard-files", "300"]).contains("alice")
    );
    let dd = |name: &str, mib: u32| format!("dd if=/dev/zero of={name} bs=1M count={mib} conv=fsync");
    assert!(!try_it(&at, 0, &dd("a", 7)).contains("quota"));
    assert!(try_it(&at, 1, &dd("b", 7)).contains("Disk quota exceeded"));
    assert!(!try_it(&at, 1, &format!("rm b; {}", dd("b", 4))).contains("quota"));
    let alice = row(&at, "user alice");
    assert_eq!(alice["used_bytes"], 11 << 20, "{alice}");
    assert_eq!((&alice["limits"]["hard_bytes"], &alice["in_force"]), (&Value::from(12 << 20), &Value::from(true)));
    // The file limit in a delegated directory. This close to the limit, the client does not log creates locally.
    let many = "mkdir many; for n in $(seq 6000); do : >many/f$n || break; done; ls many | wc -l";
    let said = try_it(&at, 0, many);
    assert!(said.contains("Disk quota exceeded"), "{said}");
    let made: u64 = said.lines().last().unwrap().trim().parse().unwrap();
    assert!((250..=300).contains(&made), "{said}");
    assert!(try_it(&at, 1, ": >one-more").contains("Disk quota exceeded"));
    at.run(0, "rm -r many a b").unwrap();
    at.run(1, ": >one-more; rm one-more").unwrap();
    done(&at, &["unset", fs, "--user", "alice"]);

    // A quota on a non-empty directory, as `df` and `quota list` show it. `mv` copies, because it cannot rename between
    // quotas.
    at.client(0)
        .shell(&User::root(), "mkdir -p /mnt/forebay/projects/team/deep; chmod 777 /mnt/forebay/projects/team")
        .unwrap();
    at.client(0)
        .shell(&User::root(), "for n in 1 2 3; do head -c 100000 /dev/zero >/mnt/forebay/projects/team/deep/$n; done")
        .unwrap();
    let set = |hard, soft| {
        done(&at, &["set", fs, "--path", "/projects/team", "--hard-limit", hard, "--soft-limit", soft, "--grace", "1h"])
    };
    assert!(set("3MiB", "4MiB").contains("a soft limit above the hard limit has no effect"));
    let said = set("4MiB", "3MiB");
    assert!(!said.contains("has no effect"), "{said}");
    assert!(said.contains("/projects/team") && said.contains("5 files and directories"), "{said}");
    assert_eq!(row(&at, "/projects/team")["used_bytes"], 300_000);
    at.run(1, "mkdir tree; for n in $(seq 5); do head -c 10000 /dev/zero >tree/$n; done; ln tree/1 tree/linked")
        .unwrap();
    at.run(1, "mv tree /mnt/forebay/projects/team/tree; ls /mnt/forebay/projects/team/tree | wc -l").unwrap();
    let team = row(&at, "/projects/team");
    assert_eq!(team["used_bytes"], 350_000, "{team}");
    assert_eq!((&team["used_files"], &team["complete"]), (&Value::from(5 + 6), &Value::from(true)), "{team}");
    // `df` reports the remaining quota, also in subdirectories.
    let df = at.run(1, "df --output=size,avail -B1 /mnt/forebay/projects/team/tree | tail -1").unwrap();
    let df: Vec<u64> = df.split_whitespace().map(|number| number.parse().unwrap()).collect();
    let left = (4 << 20) - team["used_bytes"].as_u64().unwrap();
    assert_eq!(df, [4 << 20, left / 4096 * 4096], "{team}");
    let into = "head -c 5000000 /dev/zero >/mnt/forebay/projects/team/large; sync /mnt/forebay/projects/team/large";
    assert!(try_it(&at, 1, into).contains("Disk quota exceeded"));
    at.client(1).shell(&User::root(), "rm -r /mnt/forebay/projects/team").unwrap();
    forebay_tests::wait::until_true("the quota goes with its directory", SOON, || {
        done(&at, &["list", fs]).contains("no limits yet")
    })
    .unwrap();
    // A job quota, which applies to the directory that the stager would create for the job.
    at.client(0).shell(&User::root(), "mkdir -p /mnt/forebay/job/77/out; chmod 777 /mnt/forebay/job/77/out").unwrap();
    assert!(done(&at, &["set", fs, "--job", "77", "--hard-limit", "1MiB", "--hard-files", "9"]).contains("/job/77 is"));
    let many = "cd /mnt/forebay/job/77/out; for n in $(seq 12); do : >f$n; done; sync -f .; ls | wc -l";
    assert!(try_it(&at, 1, many).contains("Disk quota exceeded"));
    assert!(
        try_it(&at, 1, "rm /mnt/forebay/job/77/out/*; head -c 2M /dev/zero >/mnt/forebay/job/77/out/large")
            .contains("Disk quota exceeded")
    );
    done(&at, &["unset", fs, "--job", "77"]);
    wrong_usage(&at, fs);
}

fn wrong_usage(at: &Mounted, fs: &str) {
    for (args, words, code) in [
        (&["set", fs, "--user", "alice"][..], &["--hard-limit"][..], 2),
        (&["set", fs, "--hard-limit", "1GiB"], &["--path", "--user"], 2),
        (&["set", fs, "--user", "alice", "--path", "/x", "--hard-limit", "1GiB"], &["cannot be used with"], 2),
        (&["set", fs, "--user", "nobody-here", "--hard-limit", "1GiB"], &["nobody-here", "number"], 2),
        (&["set", fs, "--path", "/", "--hard-limit", "1GiB"], &["below the filesystem's root"], 2),
        (&["set", fs, "--path", "/none", "--hard-limit", "1GiB"], &["/none"], 3),
        (&["set", fs, "--job", "78", "--hard-limit", "1GiB"], &["job 78", "has ended"], 2),
        (&["set", fs, "--user", "0", "--hard-limit", "lots"], &["lots"], 2),
        (&["unset", fs, "--group", "77"], &["group 77", "quota list"], 2),
        (&["list", "none-such"], &["none-such", fs], 2),
    ] {
        let (got, said) = quota(at, args);
        assert_eq!(got, Some(code), "{args:?}: {said}");
        for word in words {
            assert!(said.contains(word), "{args:?}: no {word:?} in {said}");
        }
    }
}

#[test]
fn space_is_reserved_and_a_filesystem_is_sized_and_deleted() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    let (fs, ask) = (at.cluster.filesystem(), |args: &[&str]| at.cluster.ask(args).unwrap());
    let refused = |args: &[&str], words: &str| {
        let output = at.cluster.forebay(at.client(0)).unwrap().args(args).deadline(SOON).output().unwrap();
        assert!(output.status.code() == Some(2) && output.stderr.contains(words), "{args:?}: {}", output.stderr);
    };
    // The same drive space is not reserved twice, and it shows in `st_blocks` and `df`.
    let reserve = r#"free() { df --output=avail -B1 . | tail -1; }; each=$(($(free) * 6 / 10))
        fallocate -l $each a; echo counted $(($(stat -c %b a) * 512 >= each)) left $(($(free) < each))
        fallocate -l $each a && echo again; fallocate -l $each b || rm a; fallocate -l $each b && echo freed; rm b"#;
    let said = try_it(&at, 0, reserve);
    for words in ["counted 1 left 1", "again", "No space left on device", "freed"] {
        assert!(said.contains(words), "{said}");
    }
    let dd = |name: &str, mib: u32| format!("dd if=/dev/urandom of={name} bs=1M count={mib} conv=fsync");
    at.run(0, &dd("early", 6)).unwrap();
    refused(&["fs", "update", fs, "--capacity", "4MiB"], "remove or evict files first");
    ask(&["fs", "update", fs, "--capacity", "8MiB"]);
    assert_eq!(at.run(0, "df --output=size,avail -BM . | tail -1 | xargs").unwrap().trim(), "8M 2M");
    assert_eq!(ask(&["fs", "show", fs])["free_bytes"], 2 << 20);
    at.wait_status("the status has the capacity", |status| {
        status["filesystems"][0]["capacity_bytes"] == 8 << 20 && status["filesystems"][0]["hot_bytes"] == 6 << 20
    })
    .unwrap();
    assert!(try_it(&at, 0, &dd("late", 3)).contains("No space left on device"));
    at.run(0, "rm late").unwrap();

    // Evicted data does not count.
    at.attach_cold().unwrap();
    let own = at.cold_folder("own").unwrap().join("object");
    std::fs::write(&own, "not Forebay's").unwrap();
    ask(&["fs", "evict", fs, "/"]);
    forebay_tests::wait::until_true("the evicted bytes can be written again", SOON, || {
        try_it(&at, 0, &format!("{} && echo written", dd("late", 5))).contains("written")
    })
    .unwrap();

    refused(&["fs", "delete", fs], "--yes");
    refused(&["fs", "delete", fs, "--yes"], "in use by c1");
    at.cluster.unmount(at.client(0)).unwrap();
    let deleted = ask(&["fs", "delete", fs, "--yes"]);
    assert_ne!(deleted["deleted_objects"], 0, "{deleted}");
    assert!(own.exists());
    assert_eq!(ask(&["fs", "list"]), Value::Array(Vec::new()));

    assert_ne!(ask(&["fs", "create", fs, "--capacity", "1.1GiB"])["id"], deleted["id"]);
    ask(&["fs", "update", fs, "--capacity", "1GiB"]);
    let listed = &ask(&["fs", "list"])[0];
    assert_eq!((&listed["capacity_bytes"], &listed["used_files"]), (&Value::from(1 << 30), &Value::from(1)));
    ask(&["fsck", fs]);

    // An interrupted command leaves no session that would prevent the deletion. This one waits for a round of budgets.
    let update = at.cluster.forebay(at.client(0)).unwrap().args(["fs", "update", fs, "--capacity", "2GiB"]);
    let update = update.spawn(&at.client(0).log_path("update")).unwrap();
    let has_begun = || ask(&["status"]).to_string().contains("forebay@c1") || update.ended().unwrap().is_some();
    forebay_tests::wait::until_true("the command has a session", SOON, has_begun).unwrap();
    if update.ended().unwrap().is_none() {
        // It may end just now.
        let _ = update.signal(nix::sys::signal::Signal::SIGTERM);
    }
    update.wait(SOON).unwrap();
    ask(&["fs", "delete", fs, "--yes"]);
}
