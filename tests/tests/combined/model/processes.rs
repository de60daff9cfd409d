//! Staged jobs, and SIGKILL for each kind of daemon.

use std::time::Duration;

use forebay_tests::User;
use forebay_tests::paths::COLD;

use super::checks::compare;
use super::{Run, names};

const SOON: Duration = Duration::from_secs(180);

impl Run {
    /// A job copies a staged source into its output, which is delivered to a new place or over the source itself.
    pub(super) fn job(&mut self) {
        let source = self.pick(names(&self.sources)).unwrap();
        let target = if self.below(2) == 0 { source.clone() } else { self.new_name("source") };
        self.shell(0, &format!("chmod 777 $COLD/{source}"));
        println!("job from {source} to {target}");
        // A job with a writable input changes it, and delivers it once before its end.
        let (mode, early) = match self.below(2) {
            0 => ("ro", String::new()),
            _ => {
                ("cow", format!("truncate -s 1 [a-z]*; forebay job out . file://{COLD}/{target}/ --async --overwrite"))
            }
        };
        let all = self.all_files_of(&source, "exclude");
        let script = format!(
            "#!/bin/bash -e\n#SBATCH -o /dev/null\n#FOREBAY in file://{COLD}/{source}/ as=data mode={mode}{all}\n\
             #FOREBAY scratch keep=0s\n#FOREBAY out work:result/ file://{COLD}/{target}/ conflict=overwrite\n\
             mkdir $FOREBAY_WORK/result\ncd $FOREBAY_IN_DATA/\n\
             for name in [a-z]*; do {{ cat $name; echo $SLURM_JOB_ID; }} >$FOREBAY_WORK/result/$name; done\n{early}\n"
        );
        let id = self.site.slurm.submit(&User::alice(), &script, &[]).unwrap();
        assert_eq!(self.site.slurm.wait_job_end(id, SOON).unwrap().state(), "COMPLETED");
        self.site.wait_phase(id, &["CLOSED"], SOON).unwrap();
        let mut results = self.sources[&source].clone();
        results.values_mut().for_each(|data| data.extend(format!("{id}\n").bytes()));
        compare(&self.lab.cold().join(&target), &results);
        self.sources.insert(target, results);
    }

    /// Kills a host during an eviction, and writes while it is down.
    pub(super) fn crash_host(&mut self) {
        let host = self.pick(self.cluster.names()).unwrap();
        let delay = Duration::from_millis(self.below(100) as u64);
        let evict = self.cluster.forebay(&self.nodes[0]).unwrap().args(["fs", "evict", "demo", "/data"]);
        let evict = evict.spawn(&self.nodes[0].log_path("evict")).unwrap();
        // The seed chooses how far the eviction gets. It must succeed at any point.
        std::thread::sleep(delay);
        println!("kill {host}");
        self.cluster.kill(&[&host]).unwrap();
        self.write();
        self.cluster.restart(&[&host]).unwrap();
        assert!(evict.wait(SOON).unwrap().success());
        self.wait_whole();
    }

    pub(super) fn crash_client(&mut self) {
        let node = self.below(2);
        self.shell(node, "own_sessions >>$T/killed");
        // One node crashes as a whole, and the other keeps its guard.
        let kill = match node {
            0 => "pkill -KILL -x forebay-guard; pkill -KILL -x forebay-client; umount -l $M",
            // The guard starts no successor for an aborted mount.
            _ => "pkill -STOP -x forebay-client; umount -ciflq $M; pkill -KILL -x forebay-client",
        };
        self.shell(node, &format!("{kill}; umount -l $M-datasets || true"));
        self.shell(node, "is_gone() { ! pgrep -x -r R,S,D forebay-client; }; within 20 is_gone");
        self.cluster.mount(&self.nodes[node]).unwrap();
    }

    pub(super) fn crash_stager(&mut self) {
        println!("kill the stager");
        self.site.crash_stagerd().unwrap();
    }
}
