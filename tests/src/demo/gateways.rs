//! `tests/demo --gateways`: a dataset arrives over S3, a Slurm job works on it, and its result leaves over S3 and SMB.

use std::time::Duration;

use super::dataset::Recipe;
use super::interrupt;
use super::screen::{Screen, size};
use crate::cluster::{Cluster, ClusterSettings, MOUNT};
use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::node::User;
use crate::script;
use crate::site::Site;
use crate::slurm_release::SlurmRelease;

const DATASET: Recipe = Recipe { seed: 2, small_files: 300, large_mib: 48 };
const SOON: Duration = Duration::from_secs(300);

const GATEWAY: &str = r#"
cat >/etc/forebay/site.toml <<END
schema = 1
cluster.name = "lab"
storage = { hosts = ["${HOSTS%%,*}"], filesystem = "demo" }
s3.listen = "0.0.0.0:7480"
share = [{ name = "alice", path = "/alice", protocols = ["smb"], clients = ["laptop"] }]
END
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=gateway -addext subjectAltName=DNS:gateway \
    -keyout /etc/forebay/s3.key -out /etc/forebay/s3.crt 2>/dev/null; cp /etc/forebay/s3.crt $T
fb s3 bucket add alice demo/alice; fb s3 key create --user alice >$T/s3-key
fb credential create gateway --role gateway --fs demo --file $KEY.new >/dev/null; mv $KEY.new $KEY
forebay-site install --role gateway --yes >/dev/null
mkdir -p $M /run/samba/state; mount -t forebay $HOSTS/demo $M -o export,log=/dev/null
{ echo [global]; printf '%s = /run/samba/state\n' {lock,state,cache,pid}\ directory private\ dir ncalrpc\ dir
  echo 'log file = /dev/null'; echo 'include = /etc/samba/forebay.conf'; } >/etc/samba/smb.conf
printf 'secret\nsecret\n' | smbpasswd -s -a alice >/dev/null; smbd -D </dev/null &>/dev/null
setsid forebay-s3 </dev/null &>$LOG/gateway-forebay-s3.log &
within 60 forebay-site doctor --role gateway >/dev/null; forebay-site doctor --role gateway
"#;

/// Defines the rclone remote `forebay`.
const LAPTOP: &str = r#"
export $(cat $T/s3-key) HOME=/run RCLONE_CA_CERT=$T/s3.crt RCLONE_CONFIG_FOREBAY_{TYPE=s3,PROVIDER=Other,ENV_AUTH=true}
export RCLONE_CONFIG_FOREBAY_ENDPOINT=https://gateway:7480 RCLONE_CONFIG=/dev/null; unset AWS_CA_BUNDLE; cd /run
"#;

/// Runs the demo. A check that fails is an error.
pub fn run() -> Result<Vec<String>, LabError> {
    let screen = Screen::new();
    // The libraries of another release would break OpenSSL and Samba.
    let builder = Lab::builder().slurm_release(SlurmRelease::installed()).slurm_nodes(1).storage_hosts(3);
    let lab = builder.node("gateway").node("laptop").start()?;
    interrupt::watch(lab.stopper(), lab.footprint()).context(|| "watch for signals".to_owned())?;
    let played = play(&lab, &screen).inspect_err(|_| {
        interrupt::yield_to_signal();
        lab.save_logs();
    });
    screen.step("Take everything down");
    played.and(lab.end())?;
    screen.note(&format!("All checks passed in {:.1} s", screen.seconds()));
    Ok(Vec::new())
}

fn play(lab: &Lab, screen: &Screen) -> Result<(), LabError> {
    screen.step("Start three storage hosts, and Slurm with one compute node");
    let settings = ClusterSettings { hosts: 3, code: "2+1".into(), drive_mib: 512, ..ClusterSettings::default() };
    let cluster = Cluster::start(lab, &settings)?;
    let site = Site::start(lab, &cluster)?;
    let on = |node: &str, text: &str| script::run(&cluster, &lab.node(node), text, SOON).map_err(LabError::Lab);
    on("n1", "install -d -o alice -g alice $M/alice")?;

    screen.step("Start a gateway with a credential of its own, forebay-s3 and Samba");
    cluster.equip(&lab.node("gateway"))?;
    screen.note(on("gateway", GATEWAY)?.trim_end());

    screen.step("Upload a dataset from a laptop over S3, with rclone");
    let source = lab.shared().join("dataset");
    std::fs::create_dir(&source).context(|| format!("create {}", source.display()))?;
    let made = DATASET.lay(&source, &lab.shared().join("dataset.sha256"))?;
    on("laptop", &format!("{LAPTOP}rclone copy --s3-upload-cutoff 8M $T/dataset forebay:alice/dataset"))?;
    screen.note(&format!("{} files, {}", made.files, size(made.bytes)));

    screen.step("Run a job that packs the dataset, from plain paths");
    let job = format!("#!/bin/bash -e\n#SBATCH -o /dev/null\ncd {MOUNT}/alice\ntar -cf result.tar dataset\n");
    screen.note(&job);
    let ended = site.slurm.wait_job_end(site.slurm.submit(&User::alice(), &job, &[])?, SOON)?;
    if ended.state() != "COMPLETED" {
        return Err(LabError::Slurm(format!("the job has failed: {}", ended.text)));
    }

    screen.step("Fetch the result on the laptop over S3 and over SMB, and compare it with the dataset");
    let fetch = "rclone copyto forebay:alice/result.tar s3.tar; smbclient //gateway/alice -U alice%secret -c 'get result.tar smb.tar'";
    on("laptop", &format!("{LAPTOP}{fetch}; cmp s3.tar smb.tar; tar -xf s3.tar; diff -r dataset $T/dataset"))?;
    screen.note("Both copies are equal, and hold every byte of the dataset.");
    Ok(())
}
