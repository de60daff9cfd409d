//! A configless Slurm with two controllers, set up by the steps of the installation page.

use forebay_tests::slurm_config::slurm_conf;
use forebay_tests::{Daemon, Node, Site, SiteSettings, SlurmSettings, User, paths};

use super::{DEADLINE, Workflows};

/// Gives a node an `/etc/slurm` of its own, which has only the hooks that the package installs.
const OWN_DIRECTORY: &str =
    "cp -a /etc/slurm/forebay /tmp; mount -t tmpfs -o mode=755 slurm /etc/slurm; mv /tmp/forebay /etc/slurm";

const INSTALL: &str =
    "forebay-site install --role controller --yes; echo 'Include forebay.conf' >>/etc/slurm/slurm.conf";

/// Removes the keys that `forebay.conf` sets from `slurm.conf`.
const REMOVE_KEYS: &str =
    r#"cd /etc/slurm; for key in $(grep -oE '^\w+=' forebay.conf); do sed -i "/^$key/d" slurm.conf; done"#;

const BEFORE: &str = r#"
[ ! -e /etc/slurm/slurm.conf ]
within 90 says idle sinfo -h -o %T
mkdir set; echo v1 >set/f
job() { printf '#FOREBAY in %s as=s\n#FOREBAY scratch\n#FOREBAY out work: %s\n%s\n' $U/set/ $U/$1/ "$2" | submit alice; }
first=$(job first 'cp $FOREBAY_IN_S/f $FOREBAY_WORK'); delivers $first; same "$(<first/f)" v1
running=$(job running 'until [ -e go ]; do sleep 1; done; cp $FOREBAY_IN_S/f $FOREBAY_WORK'); reaches $running RUNNING
forebay-site doctor
# The controller saves its state with a delay.
touch mark; scontrol update jobid=$running comment=saved; within 60 test $T/slurmctld/job_state -nt mark
"#;

const AFTER: &str = r#"
within 120 says 'n2 is UP' sh -c 'scontrol ping || true'
read -r first running < <(xargs <jobs)
within 120 squeue
# The submit script of the backup controller refuses a wrong directive, and holds a job for its input.
if printf '#FOREBAY inn x\n' | submit alice; then fail "a wrong directive was accepted"; fi
echo v2 >set/f; touch go
new=$(printf '#FOREBAY in %s as=s\ncat $FOREBAY_IN_S/f\n' $U/set/ | submit bob)
completes $new; same "$(<$new.log)" v2
delivers $running; same "$(<running/f)" v1
"#;

fn start_controller(node: &Node) -> [Daemon; 2] {
    let slurmctld = Daemon::start(node, "own-slurmctld", |node: &Node| Ok(node.command("slurmctld").arg("-D")));
    [slurmctld.unwrap(), Site::start_stagerd(node).unwrap()]
}

#[test]
fn long_a_configless_site_runs_jobs_and_survives_the_loss_of_its_first_controller() {
    let mut at = Workflows::start(&SiteSettings::default());
    let ([primary, backup, node], root) = (["ctl", "n2", "n1"].map(|name| at.lab.node(name)), User::root());
    at.site.stagerd.stop(DEADLINE).unwrap();
    at.site.slurm.slurmctld().kill().unwrap();
    for name in ["n1", "n2"] {
        at.site.slurm.slurmd(name).kill().unwrap();
    }
    let state = format!("{}/slurmctld", paths::SHARED);
    let fragment = format!(
        "SlurmctldHost=ctl\nSlurmctldHost=n2\nSlurmctldParameters=enable_configless\nStateSaveLocation={state}\n\
         SlurmctldLogFile={}/slurmctld.log\n",
        paths::DISK
    );
    let conf = slurm_conf(&SlurmSettings { fragment, ..SlurmSettings::default() }, "ctl", "", &["n1".into()]);
    node.shell(&root, &format!("mkdir {state}; {OWN_DIRECTORY}")).unwrap();
    for controller in [&primary, &backup] {
        let script = format!("{OWN_DIRECTORY}; cat >/etc/slurm/slurm.conf; {INSTALL}; {REMOVE_KEYS}");
        controller.command("/bin/bash").args(["-euc", &script]).input(conf.clone()).run().unwrap();
    }
    let first = start_controller(&primary);
    first[1].wait_ready(DEADLINE, || at.site.job_json(&["status"]).is_ok()).unwrap();
    let second = start_controller(&backup);
    second[1].wait_log("stagerd@lab/ctl is active", DEADLINE).unwrap();
    let slurmd = |node: &Node| Ok(node.command("slurmd").args(["-D", "--conf-server", "ctl"]));
    Daemon::start(&node, "own-slurmd", slurmd).unwrap();

    at.run("configless", BEFORE);
    let report = backup.shell(&root, "forebay-site doctor").unwrap();
    assert!(report.contains("it stands by") && report.contains("job_submit.lua"), "{report}");
    let with_path = "cp /etc/slurm/slurm.conf /tmp/conf; sed -i 's,^Include ,&/etc/slurm/,' /etc/slurm/slurm.conf; \
                     forebay-site doctor || echo refused; cp /tmp/conf /etc/slurm/slurm.conf";
    let report = primary.shell(&root, with_path).unwrap();
    assert!(report.contains("because the name has a path") && report.contains("refused"), "{report}");
    let generate = |node: &Node| node.shell(&root, "forebay-site gen slurm.conf | grep ^SchedulerParameters").unwrap();
    assert_eq!(generate(&node), generate(&primary));
    for daemon in &first {
        daemon.kill().unwrap();
    }
    at.run("configless", AFTER);
    assert_eq!(node.shell(&root, "sinfo -h -R").unwrap().trim(), "", "a node was drained");
}
