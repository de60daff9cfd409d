//! Unmodified trainers with the README's line, through every way of stopping. `tests/python-tools trainers` installs them.

use std::time::Duration;

use forebay_tests::SiteSettings;

use super::Workflows;

/// Each program saves after every tenth of 60 steps. Its score is best at step 10, so a run that forgets it shows.
const DISTURB: &str = r#"
import hashlib, os, resource, signal, subprocess, sys, time

place, attempt, first = os.environ["FOREBAY_CHECKPOINT"], int(os.environ.get("DISTURB", -1)), None

def die_in_a_large_file():
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 17, 1 << 17))

def requeue():
    subprocess.run(["scontrol", "requeue", os.environ["SLURM_JOB_ID"]], check=True)

def before(step, die=die_in_a_large_file, requeue=requeue):
    global first
    if first is None:
        first = step
        print("\nstarts after", step - 1, flush=True)
    if (attempt, step) in [(2, 40), (3, 50)]:
        die()
    elif (attempt, step) in [(0, 15), (1, 25)]:
        requeue() if attempt else open("paused", "w").close()
        time.sleep(600)

def finish(weights, best):
    print("\nresult", hashlib.sha256(b"".join(it.tobytes() for it in weights)).hexdigest(), best, flush=True)
"#;

const TRAINER: &str = r#"
import torch, transformers
from transformers.trainer_utils import get_last_checkpoint
from disturb import *

class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(256, 256)
    def forward(self, x, labels):
        y = self.layer(x)
        return {"loss": torch.nn.functional.mse_loss(y, labels), "logits": y}

class Disturb(transformers.TrainerCallback):
    def on_step_begin(self, args, state, control, **_):
        before(state.global_step + 1)

torch.manual_seed(0)
model, data = Model(), [{"x": x, "labels": x.sin()} for x in torch.randn(80, 256)]
arguments = transformers.TrainingArguments(
    output_dir=place, max_steps=60, save_steps=10, eval_steps=10, eval_strategy="steps", save_total_limit=2, use_cpu=True,
    metric_for_best_model="score", greater_is_better=False, disable_tqdm=True, report_to="none")
score = lambda it: {"score": float(abs(it.predictions - it.label_ids).mean()) + trainer.state.global_step}
trainer = transformers.Trainer(model, arguments, train_dataset=data, eval_dataset=data[:8], compute_metrics=score, callbacks=[Disturb()])
trainer.train(resume_from_checkpoint=get_last_checkpoint(place))
assert os.path.isdir(trainer.state.best_model_checkpoint)
finish([it.detach().numpy() for it in model.parameters()], trainer.state.best_metric)
"#;

/// Lightning copies each save from a temporary file. It dies in the copy of a step's file, and then in that of the last one.
const LIGHTNING: &str = r#"
import lightning, torch
from lightning.pytorch.callbacks import ModelCheckpoint
from disturb import *

def die():
    name = "epoch=" if attempt == 2 else "last"
    sys.addaudithook(lambda event, it: event == "shutil.copyfile" and name in str(it[1]) and die_in_a_large_file())

class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(256, 256)
    def training_step(self, x, _):
        before(self.global_step + 1, die, lambda: signal.raise_signal(signal.SIGUSR1))
        loss = torch.nn.functional.mse_loss(self.layer(x), x.sin())
        self.log("score", loss + self.global_step)
        return loss
    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())

torch.manual_seed(0)
model, data = Model(), torch.utils.data.DataLoader(torch.randn(8, 256), batch_size=8)
best = ModelCheckpoint(place, "best", monitor="score", every_n_epochs=10)
last = ModelCheckpoint(place, every_n_epochs=10, save_last=True)
trainer = lightning.Trainer(default_root_dir=place, max_epochs=60, callbacks=[best, last], enable_progress_bar=False)
trainer.fit(model, data, ckpt_path="last")
assert os.path.isfile(best.best_model_path)
finish([it.detach().numpy() for it in model.parameters()], float(best.best_model_score))
"#;

const ORBAX: &str = r#"
import jax, jax.numpy as jnp, numpy, orbax.checkpoint as ocp
from disturb import *

x, weights = jax.random.normal(jax.random.key(0), (8, 256)), jax.random.normal(jax.random.key(1), (256, 256)) / 16
learn = jax.jit(jax.value_and_grad(lambda weights: jnp.mean((x @ weights - jnp.sin(x)) ** 2)))
options = ocp.CheckpointManagerOptions(best_fn=lambda it: it["score"], best_mode="min")
with ocp.CheckpointManager(place, options=options) as manager:
    if start := manager.latest_step():
        weights = manager.restore(start, args=ocp.args.StandardRestore({"weights": weights}))["weights"]
    for step in range((start or 0) + 1, 61):
        before(step)
        loss, gradient = learn(weights)
        weights -= gradient
        if step % 10 == 0:
            manager.save(step, args=ocp.args.StandardSave({"weights": weights}), metrics={"score": float(loss) + step})
            manager.wait_until_finished()
    finish([numpy.asarray(weights)], manager.metrics(manager.best_step()))
"#;

/// The attempts of the first job are preempted, requeue themselves, are killed and requeued, and are killed for good.
const RUN: &str = r#"
test -e /run/lab/bin/trainers/installed || fail "run tests/python-tools trainers first"
export PATH=/run/lab/bin/trainers/bin:$PATH HOME=$D OMP_NUM_THREADS=1 HF_HUB_OFFLINE=1 JAX_PLATFORMS=cpu
job() { submit alice --requeue -n1 -J $1 <<END
#FOREBAY checkpoint work:ckpt/  s3://org-out/$CASE-%x/  every=30m keep=3
${2:+export DISTURB=\$FOREBAY_ATTEMPT}
srun python3 train.py || { [ \$FOREBAY_ATTEMPT = 2 ] && scontrol requeue \$SLURM_JOB_ID; [ \$FOREBAY_ATTEMPT = 3 ] || sleep 600; false; }
END
}
restarts() { says "Restarts=$1" scontrol show job $j || { sleep 1; false; }; }
calm=$(job calm); delivers $calm
j=$(job rough disturbed); appears paused; completes $(echo true | submit bob -p urgent -N2 --exclusive); hurry $j
for attempt in 2 3; do within 300 restarts $attempt; hurry $j; done
within 300 is_over $j; reaches $j 'DONE|CLOSED'; forebay job discard $j
again=$(job rough); delivers $again
same "$(grep -hoP 'starts after \K\d+' $j.log $again.log | xargs)" "$STARTS"
result=$(grep ^result $calm.log); same "$(grep ^result $again.log)" "$result"
"#;

fn ends_like_an_undisturbed_run(name: &str, program: &str, starts: &str) {
    let at = Workflows::start(&SiteSettings { slurm_conf: super::space::PREEMPTION.into(), ..SiteSettings::default() });
    let _store = at.attach_store();
    at.run(name, "scontrol create PartitionName=urgent Nodes=ALL PriorityTier=2");
    let files = format!("cat >disturb.py <<'END'{DISTURB}END\ncat >train.py <<'END'{program}END\nSTARTS='{starts}'");
    at.try_case(name, &format!("{files}{RUN}"), Duration::from_mins(20)).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn long_hugging_face_trainer_ends_like_an_undisturbed_run() {
    ends_like_an_undisturbed_run("trainer", TRAINER, "0 10 20 30 40");
}

/// The kill has cut `last.ckpt`, so the new job gets that file as the last requeue has published it.
#[test]
fn long_lightning_ends_like_an_undisturbed_run() {
    ends_like_an_undisturbed_run("lightning", LIGHTNING, "0 10 20 30 30");
}

#[test]
fn long_orbax_ends_like_an_undisturbed_run() {
    ends_like_an_undisturbed_run("orbax", ORBAX, "0 10 20 30 40");
}
