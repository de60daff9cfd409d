//! The CPU time of a cold stream through each gateway, against that on a mount.
//!
//! It counts the whole machine, except the S3 client. SeaweedFS keeps one copy, and does not flush it.

use std::time::Duration;

use super::report::Measured;
use super::runs::median;
use super::staging::store::{self, NEAR, Store};
use super::usage::{look, machine_ticks, running};
use crate::cluster::{Cluster, ClusterSettings};
use crate::error::LabError;
use crate::lab::Lab;
use crate::script;

/// The ways take turns, also at going first.
const ROUNDS: usize = 5;
const DEADLINE: Duration = Duration::from_secs(900);
/// The unit of `/proc/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

const START: &str = r#"
noise $D/data 1G; install -d -o alice $M/d; fb s3 bucket add bench demo/d >/dev/null
field 'j["id"] + ":" + j["secret"]' s3 key create --user alice >$T/key
setsid forebay-s3 --hosts $HOSTS --key $KEY --listen 127.0.0.1:7480 --plain-http </dev/null &>/dev/null &
printf 'schema = 1\ncluster.name = "lab"\nstorage = { hosts = ["s1:7440"], filesystem = "demo" }\n' >$T/site.toml
printf '[[share]]\nname = "d"\npath = "/d"\nprotocols = ["smb"]\nclients = ["*"]\n' >>$T/site.toml
mkdir -p /run/samba/state
{ echo [global]; printf '%s = /run/samba/state\n' {lock,state,cache,pid}\ directory private\ dir ncalrpc\ dir
  echo 'log file = /dev/null'; forebay-site gen smb.conf --file $T/site.toml; } >/etc/samba/smb.conf
printf 'pw\npw\n' | smbpasswd -s -a alice >/dev/null; smbd -D </dev/null &>/dev/null
(umask 077; echo "alice:$(openssl rand -hex 32)" >$T/keys)
within 60 curl -sf http://127.0.0.1:7480/-/ready >/dev/null; within 60 smb ls >/dev/null
"#;

/// `s3` prints the CPU time of `curl`.
const FUNCTIONS: &str = r#"
D=/run/lab/disk F=$M/d/file TIMEFORMAT='%U %S' NBD="nbds://alice@127.0.0.1/?tls-psk-file=$T/keys"
s3() { { time curl -sSf -o /dev/null --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"; } 2>&1; }
ours() { echo --user $(cat $T/key) http://127.0.0.1:7480/bench/file; }
smb() { smbclient //127.0.0.1/d -U alice%pw -c "$1" 2>/dev/null; }
image() { test -e $F || forebay block create $F 1G >/dev/null; }
on_loop() { image; exec 3<$(forebay block attach $F); forebay block detach $F >/dev/null; dd "$@" bs=1M status=none; }
is_free() { test -z "$(losetup -j $F)"; }
on_nbd() {
    image; forebay block serve $F --listen 127.0.0.1:10809 --tls-psk $T/keys 2>/dev/null &
    within 60 nbdcopy --flush "$@" 2>/dev/null; kill $!; wait; within 20 is_free
}
"#;

/// Each way's name, and its commands to write and to read.
fn ways(seaweed: &str) -> [(&'static str, [String; 2]); 6] {
    let both = |write: &str, read: &str| [write.to_owned(), read.to_owned()];
    [
        ("native", both("dd if=$D/data of=$F bs=1M conv=fsync status=none", "dd if=$F of=/dev/null bs=1M status=none")),
        ("s3", both("s3 -T $D/data $(ours)", "s3 $(ours)")),
        ("seaweedfs", both(&format!("s3 -T $D/data {seaweed}/file"), &format!("s3 {seaweed}/file"))),
        ("smb", both("smb \"put $D/data file\"; sync $F", "smb 'get file /dev/null'")),
        (
            "loop",
            both(
                "on_loop if=$D/data of=/dev/fd/3 oflag=direct conv=fsync",
                "on_loop if=/dev/fd/3 of=/dev/null iflag=direct",
            ),
        ),
        ("nbd", both("on_nbd $D/data $NBD", "on_nbd $NBD null:")),
    ]
}

/// Measures the median CPU times, their ratios, and the gateway's peak memory after an object of 10 GiB.
pub fn measure() -> Result<Vec<Measured>, LabError> {
    let settings = ClusterSettings { log: super::HOST_LOG.to_owned(), ..ClusterSettings::default() };
    let lab = Lab::builder()
        .storage_hosts(settings.hosts)
        .node("c1")
        .node("store")
        .bind(store::TOOLS, store::tools()?)
        .start()?;
    lab.expect_logged(crate::logs::provoked::ANYTHING);
    let (cluster, node) = (Cluster::start(&lab, &settings)?, lab.node("c1"));
    let ways = ways(&Store::start(lab.node("store"), &[NEAR])?.for_curl(NEAR.direct()));
    let run =
        |text: &str| script::run(&cluster, &node, &format!("{FUNCTIONS}{text}"), DEADLINE).map_err(LabError::Bench);
    let cpu_seconds = |text: &str| {
        let (before, said, after) = (machine_ticks()?.0, run(text)?, machine_ticks()?.0);
        let of_client: f64 = said.split_whitespace().filter_map(|word| word.parse::<f64>().ok()).sum();
        Ok::<_, LabError>((after - before) / TICKS_PER_SECOND - of_client)
    };
    cluster.mount(&node)?;
    run(START)?;
    let count = ways.len();
    let mut times = ways.each_ref().map(|_| [Vec::new(), Vec::new()]);
    for which in (0..ROUNDS).flat_map(|round| (round..round + count).map(move |turn| turn % count)) {
        // The hosts erase the previous file in the background, which must not count.
        run("rm -f $F; within 60 umount $M 2>/dev/null; mount_fs demo $M; cat $D/data >/dev/null; sleep 2")?;
        times[which][0].push(cpu_seconds(&ways[which].1[0])?);
        run("within 60 umount $M 2>/dev/null; mount_fs demo $M")?;
        times[which][1].push(cpu_seconds(&ways[which].1[1])?);
    }
    let medians = times.map(|both| both.map(median));
    let mut found = Vec::new();
    for ((name, _), own) in ways.iter().zip(medians) {
        for (side, word) in ["write", "read"].into_iter().enumerate() {
            found.push(Measured::time(format!("{name}_{word}_cpu"), "s/GiB", own[side]));
            found.extend(
                (*name != "native")
                    .then(|| Measured::rate(format!("{name}_{word}_kept"), "x", medians[0][side] / own[side])),
            );
        }
    }
    // Zeros, which are compressed, so that they fit the drives.
    run("truncate -s 10G $D/large; s3 -T $D/large $(ours); s3 $(ours)")?;
    let peak_bytes: f64 = running(&node, &["forebay-s3"])?.into_iter().map(|pid| look(pid).peak_bytes).sum();
    found.push(Measured::cost("s3_peak_memory", "MiB", peak_bytes / f64::from(1 << 20)));
    lab.end().map(|()| found)
}
