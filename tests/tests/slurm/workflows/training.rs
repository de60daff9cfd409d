//! The manual's PyTorch recipe, through every kind of disturbance. `tests/training-programs` installs PyTorch.

use forebay_tests::{Site, SiteSettings};

use super::standby::{destroy_active_stager, with_standby};
use super::{DEADLINE, Workflows};

const MANUAL: &str = include_str!("../../../../docs/jobs/checkpoints.md");

/// The job's `forebay` is a wrapper that stops the training after each save, until the test lets it go on.
const PREPARE: &str = r#"
scontrol create PartitionName=urgent Nodes=ALL PriorityTier=2
delivers $(submit alice -J calm <job.sh)
mkdir bin; install /dev/stdin bin/forebay <<END
#!/bin/sh -e
$(command -v forebay) "\$@"
touch $D/paused; while [ -e $D/paused ]; do sleep 0.2; done
END
j=$(PATH=$D/bin:$PATH submit alice -J rough <job.sh); appears paused
"#;

const FUNCTIONS: &str = r#"
test -e /run/lab/bin/training-programs/installed || fail "run tests/training-programs first"
export PATH=/run/lab/bin/training-programs/bin:$PATH HOME=$D OMP_NUM_THREADS=1 GLOO_SOCKET_IFNAME=eth0
j=$(sed -n 2p jobs); W=$M/job/$j/work
next() { rm -f paused; appears paused; }
preempt() { completes $(echo true | submit bob -p urgent -N2 --exclusive); rm -f paused; hurry $j; appears paused; }
"#;

/// Rank 0 writes its new shard, while rank 1 hangs in `open`.
const PREEMPT_IN_A_SAVE: &str = r#"
cp $W/ckpt/__0_0.distcp shard; rm $W/ckpt/__1_0.distcp; as_user alice mkfifo $W/ckpt/__1_0.distcp; rm paused
within 100 says differ cmp shard $W/ckpt/__0_0.distcp; preempt
"#;

const FILL_THE_SCRATCH: &str = r#"
rm $W/ckpt/*; refused quota as_user alice dd if=/dev/urandom of=$W/filler bs=1M count=400 conv=fsync; rm paused
within 100 grep -q 'cannot save' $j.log; rm $W/filler; appears paused
"#;

const COMPARE: &str = r#"
next; rm paused; delivers $j
same "$(grep -oP 'rank 0 starts after step \K\d+' $j.log | xargs)" '0 10 20 40 60 80'
python3 - <<END
import glob, torch
from torch.distributed.checkpoint.format_utils import dcp_to_torch_save

def weights(run):
    markers = sorted(glob.glob(f"$COLD/org-out/{run}/*/_FOREBAY_SUCCESS"))
    assert len(markers) == 3, markers
    dcp_to_torch_save(markers[-1].rsplit("/", 1)[0], run)
    state = torch.load(run)
    assert state["step"] == 100 and len(state["weights"]) == 4
    return {name: tensor.numpy().tobytes() for name, tensor in state["weights"].items()}

assert weights("calm") == weights("rough")
END
"#;

#[test]
fn long_pytorch_ends_with_the_weights_of_an_undisturbed_run() {
    let mut at = Workflows::start(&SiteSettings { slurm_conf: super::space::PREEMPTION.into(), ..with_standby() });
    let (mut store, standby) = (at.attach_store(), Site::start_stagerd(&at.lab.node("n2")).unwrap());
    standby.wait_log("stagerd@lab/ctl is active", DEADLINE).unwrap();
    let run = |at: &Workflows, script: &str| at.run("training", &format!("{FUNCTIONS}{script}"));
    let blocks = MANUAL.split_once("## PyTorch").unwrap().1.split("```").skip(1).step_by(2);
    for (name, block) in ["job.sh", "train.py"].into_iter().zip(blocks) {
        run(&at, &format!("cat >{name} <<'END'\n{}END", block.split_once('\n').unwrap().1));
    }

    for script in [PREPARE, "preempt", PREEMPT_IN_A_SAVE, FILL_THE_SCRATCH, "preempt"] {
        run(&at, script);
    }
    store.kill().unwrap();
    run(&at, "next; completes $(echo true | submit bob -p urgent -N2 --exclusive); rm paused; hurry $j");
    store.restart().unwrap();
    run(&at, "appears paused");
    destroy_active_stager(&mut at);
    run(&at, "next; preempt");
    run(&at, COMPARE);
}
