//! Takes each part of a cluster through each state in which it can fail. Every state raises its alert or is repaired
//! without one, reads return exact bytes or an error, and the cluster is OK again after the repair.

use std::process::Command;
use std::time::Duration;

use forebay_tests::cluster::{DIR, MASTER_KEY};
use forebay_tests::logs::provoked;
use forebay_tests::paths::{COLD, DISK};
use forebay_tests::vault::Vault;
use forebay_tests::{Cluster, ClusterSettings, Lab, Mounted, Site};

use crate::health::FLIP;
use crate::scenario::{run, run_on, small};

/// When the scripts of a state run on host s3.
#[derive(Clone, Copy, PartialEq)]
enum While {
    Running,
    Stopped,
    /// It is stopped, and cannot start until the repair.
    Down,
    /// They run on the client instead.
    Elsewhere,
}
use While::{Down, Elsewhere, Running, Stopped};

/// Name, time, the script that causes the state, a command that succeeds once it is noticed, and the repair.
type State = (&'static str, While, &'static str, &'static str, &'static str);

const FUNCTIONS: &str = r#"
alert() { says "$1" fb alerts; }
logged() { test "$(grep -c "$1" $LOG/s3-forebayd.log)" -ge ${2:-1}; }
read_only() { mount --bind $1 $1; mount -o remount,bind,ro $1; }
flip() { python3 -c "import sys; f = open(sys.argv[1], 'r+b'); f.seek($2); b = f.read(1); f.seek($2); f.write(bytes([b[0] ^ 1]))" $1; }
objects() { find $COLD -type f -size +500k; }
is_ok() { fb status --check >&2 && fb cluster host ok-to-stop s1 >&2; }
"#;

const DRIVE: &[State] = &[
    ("gone", Stopped, "mv $DRIVE $DRIVE.away", "alert drive-failed", "mv $DRIVE.away $DRIVE"),
    ("read-only", Stopped, "read_only $DRIVE", "alert drive-failed", "umount $DRIVE"),
    (
        "refusing",
        Stopped,
        "mv $DRIVE $DRIVE.away; mkdir $DRIVE",
        "alert drive-failed",
        "rmdir $DRIVE; mv $DRIVE.away $DRIVE",
    ),
    ("old copy", Stopped, "cp $DRIVE.old $DRIVE", "logged 'chunks are missing'", ""),
    ("flipped bit", Running, FLIP, "{ fb scrub || true; }; logged 'chunk is damaged'", ""),
];

/// States that take long to notice. A stopped `bindfs` makes a path hang.
const SLOW: &[State] = &[
    (
        "truncated drive",
        Running,
        "cp $DRIVE $DRIVE.now; truncate -s 0 $DRIVE",
        "alert drive-failed",
        "cp $DRIVE.now $DRIVE",
    ),
    (
        "drive on FUSE",
        Stopped,
        "mkdir $DRIVE.d; mv $DRIVE $DRIVE.d/it; ln -s $DRIVE.d/it $DRIVE; bindfs $DRIVE.d $DRIVE.d",
        "is_ok",
        "",
    ),
    ("hung drive", Running, "pkill -STOP bindfs", "alert 'drive-failed|host-down'", "pkill -CONT bindfs"),
    ("hung tier", Running, "bindfs $COLD $COLD; pkill -n -STOP bindfs", "alert tier-unreachable", "pkill -CONT bindfs"),
    (
        "tier without inodes",
        Running,
        "cp -a $COLD $T/copy; mount -t tmpfs -o nr_inodes=99 small $COLD; cp -a $T/copy/. $COLD; refused space touch $COLD/{1..99}",
        "alert 'tier-unreachable.*inodes'",
        "umount $COLD",
    ),
    (
        "small metadata disk",
        Stopped,
        "cp -a $DIR $DIR.now; mount -t tmpfs -o size=400M small $DIR; cp -a $DIR.now/. $DIR",
        "is_ok",
        "",
    ),
    (
        "full metadata disk",
        Running,
        "refused space cp /dev/zero $DIR",
        "alert metadata-disk-full && says 'metadata disk' fb cluster host ok-to-stop s1",
        "rm $DIR/zero",
    ),
    (
        "broken link",
        Running,
        "cut_off $(cut -d, -f2 <<<$HOSTS)",
        "alert 'host-partitioned|host-down' && ! fb cluster host ok-to-stop s1",
        "mend",
    ),
];

const METADATA: &[State] = &[
    ("gone", Stopped, "rm -r $DIR/meta", "logged 'is copied from the other hosts'", ""),
    (
        "flipped bit",
        Stopped,
        "flip $DIR/meta/$(<$DIR/meta/CURRENT) 20",
        "logged 'is copied from the other hosts' 2",
        "",
    ),
    ("no manifest", Stopped, "rm $DIR/meta/$(<$DIR/meta/CURRENT)", "logged 'is copied from the other hosts' 3", ""),
    ("old copy", Stopped, "rm -r $DIR; cp -a $DIR.old $DIR", "is_ok", ""),
    (
        "read-only",
        Down,
        "read_only $DIR; refused 'Read-only' forebayd --dir $DIR --key $KEY --listen 127.0.0.1:7999",
        "alert host-down",
        "umount $DIR",
    ),
    ("hung", Running, "pkill -STOP -x forebayd", "alert host-down", "pkill -CONT -x forebayd"),
];

const TIER: &[State] = &[
    ("gone", Running, "mount -t tmpfs empty $COLD", "alert 'tier-unreachable.*s3'", "umount $COLD"),
    ("read-only", Running, "read_only $COLD", "alert 'tier-unreachable.*read-only'", "umount $COLD"),
    ("full", Running, "refused space cp /dev/zero $COLD", "alert 'tier-unreachable.*is full'", "rm $COLD/zero"),
    (
        "copy on one host",
        Running,
        "cp -a $COLD $T/copy; mount --bind $T/copy $COLD",
        "alert 'tier-unreachable.*s3 sees another copy'",
        "umount $COLD",
    ),
    (
        "old copy",
        Running,
        "tar -Pcf $T/objects --remove-files $(objects)",
        "refused /cold fb scrub; alert cold-data-lost",
        "tar -Pxf $T/objects; fb scrub",
    ),
    (
        "flipped bit",
        Running,
        "for it in $(objects); do flip $it 300000; done",
        "mount_fs demo $M; refused . cat $M/cold; umount $M; within 30 alert cold-data-lost; refused '/cold.*uid 0' fb scrub",
        "for it in $(objects); do flip $it 300000; done; fb scrub",
    ),
];

const KEY: &[State] = &[
    ("gone", Stopped, "rm $MASTER", "alert key-unavailable", "cp -a $MASTER.good $MASTER"),
    (
        "old copy",
        Stopped,
        "rm $MASTER; fb cluster keygen $MASTER",
        "alert key-unavailable",
        "cp -a $MASTER.good $MASTER",
    ),
    ("damaged", Stopped, "sed -i 's/.$/z/' $MASTER", "alert key-unavailable", "cp -a $MASTER.good $MASTER"),
];

/// Vault runs on s3, and only a host that restarts needs it.
const KEY_SERVICE: &[State] = &[
    ("hung", Stopped, "pkill -STOP -x vault", "alert key-unavailable", "pkill -CONT -x vault"),
    (
        "refusing",
        Stopped,
        ". $T/vault; vault policy delete hosts",
        "alert 'key-unavailable.*403'",
        ". $T/vault; allow_hosts",
    ),
    (
        "gone",
        Stopped,
        ". $T/vault; vault secrets move transit away",
        "alert key-unavailable",
        ". $T/vault; vault secrets move away transit",
    ),
    (
        "another key",
        Stopped,
        ". $T/vault; vault secrets move transit away; set_up_vault",
        "alert key-unavailable",
        ". $T/vault; vault secrets disable transit; vault secrets move away transit",
    ),
];

fn on_host(at: &mut Mounted, script: &str, stops: bool, starts: bool) {
    if stops {
        at.cluster.kill(&["s3"]).unwrap();
    }
    let paths = format!("DIR={DIR} DRIVE={DISK}/drive0 MASTER={MASTER_KEY}");
    run_on(&at.cluster, &at.lab.node("s3"), &format!("{FUNCTIONS}{paths}\n{script}"));
    if starts {
        at.cluster.restart(&["s3"]).unwrap();
    }
}

fn start() -> Mounted {
    Mounted::start(1, &ClusterSettings { drive_mib: 64, encrypt: true, ..small() }).unwrap()
}

fn go_through(at: &mut Mounted, states: &[State], logged: &[&'static str]) {
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.lab.expect_logged(logged);
    on_host(at, "cp -a $DIR $DIR.old; cp $DRIVE $DRIVE.old; cp -a $MASTER $MASTER.good", true, true);
    let check = |at: &Mounted, script: &str| run(at, &format!("{FUNCTIONS}{script}"));
    check(at, "within 90 is_ok; attach; noise $T/want 1M; cat $T/want >$M/hot; cat $T/want >$M/cold; sync $M/*");
    for &(name, when, fault, noticed, repair) in states {
        println!("state: {name}");
        check(at, "fb fs evict demo /cold; umount $M");
        match when {
            Elsewhere => drop(check(at, fault)),
            _ => on_host(at, fault, when != Running, when == Stopped),
        }
        check(at, &format!("is_noticed() {{ {noticed}; }}; within 90 is_noticed"));
        check(at, "within 60 mount_fs demo $M soft,timeo=20; cmp $T/want $M/hot");
        // Status 1 means that the bytes differ.
        check(at, "cmp $T/want $M/cold || test $? = 2");
        if when == Elsewhere {
            check(at, repair);
        } else if !repair.is_empty() {
            on_host(at, repair, when == Stopped, when != Running);
        }
        check(at, "within 120 is_ok; remount; cmp $T/want $M/cold");
    }
    // The repaired host can stand in for another.
    at.cluster.kill(&["s1"]).unwrap();
    check(at, "remount; cmp $T/want $M/hot; mkdir $M/new; sync $M");
}

#[test]
fn a_drive_in_each_state() {
    go_through(
        &mut start(),
        DRIVE,
        &["chunks are missing from their drive", "chunk is damaged", "drive cannot be used"],
    );
}

#[test]
fn a_metadata_store_in_each_state() {
    go_through(&mut start(), METADATA, &["the metadata store was damaged or missing", "the metadata store is damaged"]);
}

/// Gives the nodes after the first a mount of the first one's. `mount` cannot bind across mount namespaces.
const SHARE_MOUNT: &str = r#"
import ctypes, os, sys
libc, path = ctypes.CDLL(None), sys.argv[1].encode()
OPEN_TREE, MOVE_MOUNT, AT_FDCWD, CLONE, EMPTY_PATH = 428, 429, -100, 1, 4
first, *others = [os.open(os.path.dirname(root) + "/ns/mnt", os.O_RDONLY) for root in sys.argv[2:]]
for other in others:
    assert libc.setns(first, 0) == 0
    tree = libc.syscall(OPEN_TREE, AT_FDCWD, path, CLONE)
    assert libc.setns(other, 0) == 0
    assert libc.syscall(MOVE_MOUNT, tree, b"", AT_FDCWD, path, EMPTY_PATH) == 0
"#;

#[test]
fn a_tier_in_each_state() {
    let mut at = start();
    on_host(&mut at, "mount -t tmpfs -o size=16M small $COLD", false, false);
    let nodes = ["s3", "s1", "s2", "c1"].map(|name| at.lab.node(name).root().unwrap());
    assert!(Command::new("python3").args(["-c", SHARE_MOUNT, COLD]).args(nodes).status().unwrap().success());
    go_through(&mut at, TIER, &["the scrub has found damage", "request failed op=\"Read\""]);
}

#[test]
fn a_master_key_in_each_state() {
    go_through(&mut start(), KEY, &["cannot unwrap the key of an encrypted filesystem"]);
}

#[test]
fn long_vault_in_each_state() {
    let mut at = start();
    let vault = Vault::start(&at.lab.node("s3"));
    let old = run(
        &at,
        &format!("cat >$T/vault <<'END'{}END\n. $T/vault; set_up_vault >&2; cat {MASTER_KEY}", vault.functions),
    );
    for host in at.cluster.hosts() {
        Cluster::install_secret(host, MASTER_KEY, &(vault.master_key("token", true) + &old)).unwrap();
    }
    run(&at, "fb fs rewrap");
    go_through(&mut at, KEY_SERVICE, &["cannot unwrap the key of an encrypted filesystem"]);
}

#[test]
fn long_each_part_hung_or_full() {
    go_through(&mut start(), SLOW, &["cannot erase chunks", "drive0 failed: cannot read: unexpected end of file"]);
}

#[test]
fn long_tasks_avoid_the_hosts_of_a_broken_link() {
    let mut at = start();
    at.lab.expect_logged(provoked::HOST_OUTAGE);
    run(
        &at,
        "attach; noise $T/want 1M; for n in {1..12}; do mkdir $M/$n; cat $T/want >$M/$n/f; done; fb fs evict demo /; remount",
    );
    on_host(&mut at, "cut_off $(cut -d, -f2 <<<$HOSTS)", false, false);
    run(&at, "within 90 says 'host-partitioned|host-down' fb alerts; for file in $M/*/f; do cmp $T/want $file; done");
}

#[test]
fn long_reads_avoid_a_host_whose_tier_hangs() {
    let mut at = start();
    run(&at, "attach; noise $T/want 1M; for n in {1..16}; do cat $T/want >$M/$n; done; fb fs evict demo /; remount");
    on_host(&mut at, "bindfs $COLD $COLD; pkill -STOP bindfs", false, false);
    run(&at, "for file in $M/*; do cmp $T/want $file; done");
    on_host(&mut at, "pkill -CONT bindfs", false, false);
}

#[test]
fn long_full_drives() {
    let fill = "mount_fs demo $M; fill $M/filler; umount $M";
    go_through(&mut start(), &[("full", Elsewhere, fill, "alert capacity-full", "rm -r $M/filler")], &[]);
}

/// Like the others, but on Slurm's controller. `$J` is the journal.
const STAGER: &[State] = &[
    ("gone", Down, "", "alert stager-away", ""),
    ("hung", Running, "pkill -STOP -x forebay-stagerd", "alert stager-away", "pkill -CONT -x forebay-stagerd"),
    ("refused", Running, "drop_rule", "alert stager-disconnected", "add_rule"),
    ("read-only", Running, "drop_rule; add_rule --ro", "alert stager-disconnected", "drop_rule; add_rule"),
    ("small disk", Stopped, " mount -t tmpfs -o size=200M,mode=700 small $J", "is_ok", ""),
    ("full", Running, "refused space cp /dev/zero $J", "alert journal-disk-full", "rm $J/zero"),
    ("old copy", Stopped, "umount $J", "is_ok", ""),
    (
        "flipped bit",
        Down,
        "flip $J/$(<$J/CURRENT) 20; refused Corruption timeout 30 forebay-stagerd",
        "alert stager-away",
        "rm -r $J",
    ),
];

const STAGER_FUNCTIONS: &str = r#"
KEY=$T/admin.key J=/run/lab/disk/stagerd
add_rule() { fb fs access add demo --credential stager "$@"; }
drop_rule() { fb fs access remove demo $(fb fs access list demo | awk '/stager/ { print $1 }'); }
job() {
    local id=$(as_user alice sbatch --parsable -o /dev/null --forebay="scratch; out work: file://$COLD/%j/" --wrap "cp $T/want \$FOREBAY_WORK")
    echo $id >>$T/jobs
    for id in $(<$T/jobs); do forebay job wait $id --for out --timeout 120; cmp $T/want $COLD/$id/want; done
}
"#;

#[test]
fn long_a_stager_in_each_state() {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
    let mut cluster = Cluster::start(&lab, &small()).unwrap();
    cluster.secure().unwrap();
    lab.expect_logged(&["this client has lost its access"]);
    run_on(&cluster, &lab.node("s1"), "cp -a $KEY $T/admin.key; chmod 777 $COLD; attach; noise $T/want 1M");
    let mut site = Site::start(&lab, &cluster).unwrap();
    let run = |script: &str| run_on(&cluster, &lab.node("ctl"), &format!("{FUNCTIONS}{STAGER_FUNCTIONS}{script}"));
    for &(name, when, fault, noticed, repair) in STAGER {
        println!("state: {name}");
        if when != Running {
            site.stagerd.stop(Duration::from_secs(60)).unwrap();
        }
        run(fault);
        if when == Stopped {
            site.stagerd.restart().unwrap();
        }
        run(&format!("within 150 {noticed}\n{repair}"));
        if when == Down {
            site.stagerd.restart().unwrap();
        }
        run("within 120 is_ok; job");
    }
    run("stager=$(pgrep -x forebay-stagerd); kill -STOP $stager
        refused 'stager does not answer' timeout 60 forebay selftest file://$COLD --timeout 1; kill -CONT $stager");
}
