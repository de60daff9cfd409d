//! Forebay in a site that has its own submit script and scheduler settings: near misses at submission, the site's admin
//! comment, the merged `slurm.conf`, and `forebay-site doctor`.

use std::fs;
use std::time::{Duration, SystemTime};

use forebay_tests::demo::cold::ColdTier;
use forebay_tests::logs::provoked;
use forebay_tests::node::own_program;
use forebay_tests::paths::DISK;
use forebay_tests::site::SITE_FILE;
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, script};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(180);
const SHOW_INPUTS: &str = "cat $FOREBAY_IN_A/f $FOREBAY_IN_B/f";

/// Puts text on both sides of Forebay's mark, as a script does that does not call Forebay last.
const SITE_SCRIPT: &str = r#"
local forebay = dofile("/etc/slurm/forebay.lua")
function slurm_job_submit(job_desc, part_list, submit_uid)
   job_desc.admin_comment = "project=7"
   local code = forebay.job_submit(job_desc, part_list, submit_uid)
   job_desc.admin_comment = "queue=a;" .. job_desc.admin_comment
   return code
end
function slurm_job_modify() return slurm.SUCCESS end
return slurm.SUCCESS
"#;

struct Stage {
    site: Site,
    cold: ColdTier,
    cluster: Cluster,
    lab: Lab,
    submit_scripts: u64,
}

impl Stage {
    fn start() -> Self {
        let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
        let small = ClusterSettings { code: "1+1".into(), hosts: 3, shards: 1, drive_mib: 512, ..Default::default() };
        let cluster = Cluster::start(&lab, &small).unwrap();
        let cold = ColdTier::start(&lab, false).unwrap();
        cold.attach(&cluster).unwrap();
        for name in ["a", "b"] {
            fs::write(cold.folder(&lab, name).unwrap().join("f"), name).unwrap();
        }
        let site = Site::start(&lab, &cluster).unwrap();
        Self { site, cold, cluster, lab, submit_scripts: 0 }
    }

    fn generate(&self, what: &str) -> String {
        let program = own_program(&self.lab.node("ctl"), "forebay-site").unwrap();
        program.args(["gen", what, "--file", SITE_FILE]).run().unwrap()
    }

    /// Replaces `job_submit.lua`. The controller loads it again if its modification time is a later second.
    fn install_submit_script(&mut self, text: &str) {
        self.submit_scripts += 1;
        let path = self.lab.slurm_dir().join("job_submit.lua");
        fs::write(&path, text).unwrap();
        let later = SystemTime::now() + Duration::from_secs(60 * self.submit_scripts);
        fs::File::options().write(true).open(path).unwrap().set_modified(later).unwrap();
    }

    /// Submits a job, and returns its id and what `sbatch` printed on standard error.
    fn submit(&self, args: &[&str], lines: &str) -> (u32, String) {
        let script = format!("#!/bin/bash\n#SBATCH -o /run/lab/shared/%j.out\n{lines}\n");
        let sbatch = self.site.slurm.command(&User::alice(), "sbatch").arg("--parsable").args(args);
        let output = sbatch.input(script).output().unwrap();
        (output.stdout.trim().parse().expect(&output.stderr), output.stderr)
    }

    /// Waits until the job has completed, and returns its output.
    fn output(&self, id: u32) -> String {
        let job = self.site.slurm.wait_job_end(id, SOON).unwrap();
        let output = fs::read_to_string(self.lab.shared().join(format!("{id}.out"))).unwrap_or_default();
        assert_eq!(job.state(), "COMPLETED", "{output}");
        let comment = job.field("AdminComment");
        let kept = ["queue=a;", "project=7", "forebay:"].map(|part| comment.matches(part).count());
        assert_eq!(kept, [1; 3], "{comment}");
        output
    }

    /// Runs the doctor on a node, and returns the names of the checks that passed and that failed.
    fn doctor(&self, node: &str) -> (Vec<String>, Vec<String>) {
        let program = own_program(&self.lab.node(node), "forebay-site").unwrap();
        let output = program.args(["doctor", "--json", "--file", SITE_FILE]).deadline(SOON).output().unwrap();
        println!("{}", output.stdout);
        let report: Value = serde_json::from_str(&output.stdout).expect(&output.stderr);
        let checks = |level: &str| -> Vec<String> {
            let findings = report["findings"].as_array().unwrap().iter().filter(|finding| finding["level"] == level);
            findings.map(|finding| finding["check"].as_str().unwrap().to_owned()).collect()
        };
        assert_eq!(output.status.success(), checks("failed").is_empty());
        (checks("ok"), checks("failed"))
    }
}

#[test]
fn forebay_fits_into_a_site_with_its_own_submit_script() {
    let mut at = Stage::start();
    fs::write(at.lab.slurm_dir().join("forebay.lua"), at.generate("job_submit_module")).unwrap();
    at.install_submit_script(SITE_SCRIPT);
    every_directive_is_honoured_or_named(&at);
    let merged = at.generate("slurm.conf");
    assert!(merged.contains("\nSchedulerParameters=nohold_on_prolog_fail,bf_interval=2,"), "{merged}");
    at.site.assert_none_drained().unwrap();
    the_doctor_finds_what_is_broken(&mut at);
}

fn every_directive_is_honoured_or_named(at: &Stage) {
    let (a, b) = (format!("in {}/a/", at.cold.url), format!("in {}/b/", at.cold.url));
    let (option_a, option_b) = (format!("--forebay={a}"), format!("--forebay={b}"));
    let honoured = [
        at.submit(&[&option_a, &option_b], SHOW_INPUTS),
        at.submit(&[&option_a], &format!("#SBATCH --forebay='{b}'\n{SHOW_INPUTS}")),
        at.submit(&[&format!("--bb=#FOREBAY {b}")], &format!("#FOREBAY {a}\n{SHOW_INPUTS}")),
        at.submit(&[], "#FOREBAY opt gate=auto\nprintf ab"),
        at.submit(&[], "#FOREBAY scratch name=in\nprintf ab >$FOREBAY_SCRATCH_IN/f && cat $FOREBAY_WORK/f"),
    ];
    let steps = format!("srun echo first\nsrun --forebay='{b}' true");
    let (named, warned) = at.submit(&[&option_a], &format!(" #FOREBAY {b}\nset -e\n#FOREBAY {b}\n{steps}"));
    for part in ["warning: line 3,", "starts with white space", "warning: line 5,", "move it above line 4"] {
        assert!(warned.contains(part), "{warned}");
    }
    for (id, printed) in honoured {
        assert!(!printed.contains("warning"), "{printed}");
        assert_eq!(at.output(id), "ab", "job {id}");
    }
    let output = at.output(named);
    assert!(output.starts_with("first\n") && output.contains(&format!("a step of job {named}")), "{output}");
    let srun =
        at.site.slurm.command(&User::alice(), "srun").args([option_a.as_str(), &option_b, "sh", "-c", SHOW_INPUTS]);
    assert_eq!(srun.deadline(SOON).run().unwrap().trim(), "ab");
}

fn the_doctor_finds_what_is_broken(at: &mut Stage) {
    let everywhere = ["controller", "slurm.conf", "plugin", "submission", "nodes", "hooks", "key", "storage"];
    for (node, own) in [("ctl", &["job_submit", "stager", "tiers"][..]), ("n1", &["mount", "commands"])] {
        let (passed, failed) = at.doctor(node);
        assert!(failed.is_empty(), "{node}: {failed:?}");
        assert!(everywhere.iter().chain(own).all(|check| passed.iter().any(|one| one == check)), "{node}: {passed:?}");
    }
    let (ctl, root) = (at.lab.node("ctl"), User::root());
    let rule = r#"printf '\n[[access]]\ntier = "s3://cold"\n'"#;
    ctl.shell(&root, &format!("cp {SITE_FILE} /tmp/site.toml; {rule} >>{SITE_FILE}")).unwrap();
    assert_eq!(at.doctor("ctl").1, ["stager"], "it has not read the new rule");
    ctl.shell(&root, &format!("cat /tmp/site.toml >{SITE_FILE}")).unwrap();
    at.install_submit_script(&SITE_SCRIPT.replace("forebay.job_submit(job_desc, part_list, submit_uid)", "0"));
    fs::write(at.lab.slurm_dir().join("plugstack.conf"), "# no plugins\n").unwrap();
    fs::remove_file(at.lab.slurm_dir().join("forebay/prolog")).unwrap();
    at.site.stagerd.kill().unwrap();
    assert_eq!(at.doctor("ctl").1, ["plugin", "submission", "stager"]);
    assert_eq!(at.doctor("n1").1, ["plugin", "submission", "hooks", "commands"]);

    at.lab.expect_logged(provoked::HOST_OUTAGE);
    at.lab.expect_logged(&["drive cannot be used"]);
    for host in ["s2", "s3"] {
        at.cluster.kill(&[host]).unwrap();
        at.lab.node(host).shell(&root, &format!("rm {DISK}/drive0; mkdir {DISK}/drive0")).unwrap();
        at.cluster.restart(&[host]).unwrap();
    }
    let unreadable = r#"within 60 says writes-blocked fb alerts; field 'j["redundancy"]["unreadable_groups"]' status"#;
    assert_eq!(
        script::run(&at.cluster, &ctl, unreadable, SOON).unwrap().trim(),
        "4",
        "the groups that have no drive left"
    );
    assert_eq!(at.doctor("n1").1, ["plugin", "submission", "hooks", "storage", "commands"], "all hosts are up");
}
