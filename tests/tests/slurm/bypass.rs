//! `--forebay-bypass` and the site default on a real Slurm: which tasks get the library in `LD_PRELOAD`.

use forebay_tests::{Lab, Slurm, SlurmSettings, User, paths};

/// Prints what a task preloads.
const SHOW: &str = "sh -c 'echo \"preload=$LD_PRELOAD\"'";

/// The plugin's line of plugstack.conf. Slurm's commands and step daemons read it each time they start.
fn set_plugin_arguments(lab: &Lab, arguments: &str) {
    let line = format!("required {} {arguments}\n", lab.slurm_release().plugin().display());
    std::fs::write(lab.slurm_dir().join("plugstack.conf"), line).unwrap();
}

/// Runs a command line as alice, which must succeed. Returns everything that it and its job printed.
fn run(lab: &Lab, line: &str) -> String {
    let script = format!("exec 2>&1; : >out; {line}; cat out");
    lab.node("ctl").shell(&User::alice(), &script).unwrap()
}

fn preloads(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| line.strip_prefix("preload=")).collect()
}

#[test]
fn the_option_and_the_site_default_preload_the_library() {
    let lab = Lab::builder().slurm_nodes(2).start().unwrap();
    let slurm = Slurm::start(&lab, &SlurmSettings::default()).unwrap();
    let library = paths::inside("libforebay_bypass.so").unwrap().display().to_string();
    let library = library.as_str();
    let script = format!("#!/bin/bash -e\n{SHOW}\nsrun {SHOW}\n");
    std::fs::write(lab.shared().join("job.sh"), script).unwrap();
    let sbatch = |options: &str| format!("sbatch --wait -N2 -o out {options} {}/job.sh", paths::SHARED);
    let check = |line: &str, expected: &[&str]| {
        let output = run(&lab, line);
        assert_eq!(preloads(&output), expected, "{line}\n{output}");
        output
    };

    set_plugin_arguments(&lab, &format!("bypass_library={library}"));
    check(&format!("srun {SHOW}"), &[""]);
    check(&sbatch("--forebay-bypass"), &[library; 3]);
    check(&format!("salloc --forebay-bypass srun {SHOW}"), &[library]);
    check(&format!("FOREBAY_BYPASS=0 {}", sbatch("--forebay-bypass")), &[""; 3]);
    // The user's own list stays whole and first, however long it is.
    let own = ["libm.so.6"; 200].join(":");
    check(&format!("LD_PRELOAD={own} srun --forebay-bypass {SHOW}"), &[&format!("{own}:{library}")]);

    set_plugin_arguments(&lab, &format!("bypass_library={library} bypass=on"));
    check(&format!("srun {SHOW}"), &[library]);
    check(&format!("FOREBAY_BYPASS=0 srun {SHOW}"), &[""]);

    set_plugin_arguments(&lab, "bypass_library=/nonexistent/libforebay_bypass.so");
    let output = check(&sbatch("--forebay-bypass"), &[""; 3]);
    assert_eq!(output.matches("/nonexistent/libforebay_bypass.so").count(), 1, "one warning for the job:\n{output}");
    assert_eq!(slurm.drained_nodes().unwrap(), []);
}
