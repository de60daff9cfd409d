//! The data workloads of the rolling upgrade: fio and a Slurm job. Both run until [`Churn::end`] creates the stop file.
//!
//! Each pass writes a new file, verifies it, and appends its checksum to a list outside the filesystem. A failed call
//! or a wrong byte ends the workload.

use std::path::PathBuf;
use std::time::Duration;

use forebay_tests::churn::Churn;
use forebay_tests::node::NodeChild;
use forebay_tests::wait::{self, Seen};
use forebay_tests::{LabError, Mounted, Slurm, User, paths};

const SOON: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// Overwrites a file at random with `O_DIRECT`. The rate limit spreads the writes and leaves CPU time for the hosts.
const FIO: &str = r#"cd /mnt/forebay/alice; mkdir "$1"
for ((n = 0; ; n++)); do
    [ ! -e /run/lab/shared/stop ] || exit 0
    head -c 1M /dev/zero >"$1/$n"
    fio --name=verify --filename="$1/$n" --rw=randwrite --bs=16k --size=1M --direct=1 --fsync=16 --end_fsync=1 \
        --rate_iops=,64 --randseed=$n --verify=crc32c --verify_fatal=1 --verify_state_save=0 --fallocate=none \
        --output=/tmp/fio.out || { cat /tmp/fio.out; exit 1; }
    sha256sum "$1/$n" >>"/run/lab/shared/$1.sums"
done"#;

/// One task writes full stripes and a tail, and appends to a file that stays open. The other checks them on its node.
const JOB: &str = r#"#!/bin/bash
#SBATCH -N 2 -o /run/lab/shared/job.out
set -e
cd /mnt/forebay/alice; mkdir job
cat >/run/lab/shared/task <<'END'
set -euo pipefail
shared=/run/lab/shared
if [ "$SLURM_PROCID" = 0 ]; then
    exec 3>>job/log
    for ((n = 0; ; n++)); do
        [ ! -e $shared/stop ] || break
        sum=$(head -c 1100001 /dev/urandom | tee job/$n | sha256sum)
        echo "${sum%-}job/$n" >&3
        sync job/$n job/log
        echo "${sum%-}job/$n" >>$shared/written
        sleep 0.5
    done
    exec 3>&-
    echo end >>$shared/written
else
    until [ -e $shared/written ]; do sleep 0.1; done
    exec 3<$shared/written
    line=
    while :; do
        IFS= read -r part <&3 || { line+=$part; sleep 0.1; continue; }
        line+=$part
        [ "$line" != end ] || break
        sha256sum --check --quiet <<<"$line"
        echo "$line" >>$shared/job.sums
        line=
    done
    cmp job/log $shared/job.sums
fi
END
srun --kill-on-bad-exit=1 bash /run/lab/shared/task
"#;

/// The running workloads.
pub struct Load {
    slurm: Slurm,
    job: u32,
    /// Each fio loop, with its name and log.
    fio: Vec<(String, NodeChild, PathBuf)>,
    churn: Churn,
    shared: PathBuf,
}

impl Load {
    /// Starts the job on the compute nodes, and fio and the metadata workload on the first client.
    pub fn start(at: &Mounted, slurm: Slurm) -> Result<Self, LabError> {
        let churn = Churn::start(at)?;
        let job = slurm.submit(&User::alice(), JOB, &["--no-requeue"])?;
        let mut load = Load { slurm, job, fio: Vec::new(), churn, shared: at.lab.shared() };
        load.start_fio(at, 0)?;
        Ok(load)
    }

    /// Starts fio and the metadata workload on one more client.
    pub fn add(&mut self, at: &Mounted, place: usize) -> Result<(), LabError> {
        self.churn.add(at, place)?;
        self.start_fio(at, place)
    }

    fn start_fio(&mut self, at: &Mounted, place: usize) -> Result<(), LabError> {
        let (name, node) = (format!("fio{place}"), at.client(place));
        let log = node.log_path("fio");
        let child = node.command("/bin/bash").args(["-euc", FIO, "fio", &name]).user(&User::alice()).spawn(&log)?;
        self.fio.push((name, child, log));
        Ok(())
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.fio.iter().map(|(name, ..)| name.as_str()).chain(["job"])
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.shared.join(file)).unwrap_or_default()
    }

    fn passes(&self) -> Vec<(&str, usize)> {
        self.names().map(|name| (name, self.read(&format!("{name}.sums")).lines().count())).collect()
    }

    /// Waits until every workload has finished another pass. Panics with a workload's output if it has ended.
    pub fn wait_progress(&self) -> Result<(), LabError> {
        let before = self.passes();
        self.churn.wait_progress()?;
        wait::until_every(POLL, "fio and the job make progress", SOON, || {
            for (name, child, log) in &self.fio {
                let ended = child.ended()?;
                assert!(ended.is_none(), "{name}: {ended:?}: {}", std::fs::read_to_string(log).unwrap_or_default());
            }
            let now = self.passes();
            if now.iter().zip(&before).all(|(now, before)| now.1 > before.1) {
                return Ok(Seen::Yes(()));
            }
            let job = self.slurm.job(self.job)?;
            assert!(!job.is_over(), "the job has ended: {}\n{}", self.read("job.out"), job.text);
            Ok(Seen::NotYet(format!("{before:?}, then {now:?}; the job said: {}", self.read("job.out"))))
        })
    }

    /// Stops the workloads, which must succeed. Returns a script that checks every file that fio and the job wrote.
    pub fn end(self) -> Result<String, LabError> {
        let lists: Vec<String> = self.names().map(|name| format!("{}/{name}.sums", paths::SHARED)).collect();
        println!("passes: {:?}", self.passes());
        let Load { slurm, job, fio, churn, shared } = self;
        churn.end()?;
        for (name, child, log) in fio {
            assert!(child.wait(SOON)?.success(), "{name}: {}", std::fs::read_to_string(log).unwrap_or_default());
        }
        let job = slurm.wait_job_end(job, SOON)?;
        let said = std::fs::read_to_string(shared.join("job.out")).unwrap_or_default();
        assert_eq!(job.state(), "COMPLETED", "{said}\n{}", job.text);
        Ok(format!("sha256sum --check --quiet --strict {}; cmp job/log {}/job.sums", lists.join(" "), paths::SHARED))
    }
}
