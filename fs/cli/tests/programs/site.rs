//! End-to-end tests of `forebay-site`: output, messages and exit codes.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

fn example() -> PathBuf {
    // Read at run time, because two checkouts that share a build directory also share the compiled test.
    let of_crate = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo or nextest runs this");
    PathBuf::from(of_crate).join("../../site-config/site.example.toml")
}

fn site(arguments: &[&str], file: Option<&PathBuf>) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_forebay-site"));
    command.args(arguments).env_remove("FOREBAY_SITE");
    if let Some(file) = file {
        command.arg("--file").arg(file);
    }
    command.output().unwrap()
}

/// Writes a `site.toml` into `dir` whose Slurm, programs and sockets are all there, so that the machine's own are not
/// used.
fn without_slurm(dir: &Path) -> PathBuf {
    let (file, at) = (dir.join("site.toml"), dir.display());
    let text = format!(
        "schema = 1\ncluster.name = 'c'\nstorage = {{ hosts = ['127.0.0.1:1'], filesystem = 'f', key_file = '{at}/key' }}\n\
         slurm = {{ scontrol = '{at}/bin/scontrol', conf = '{at}/slurm.conf' }}\n\
         paths = {{ libexec = '{at}/libexec', bin = '{at}/bin' }}\n\
         socket = {{ stagerd = '{at}/stagerd.sock', node = '{at}/node.sock' }}\n"
    );
    std::fs::write(&file, text).unwrap();
    file
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

#[test]
fn check_lists_differences() {
    let out = site(&["check"], Some(&example()));
    assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
    assert!(text(&out.stdout).contains("cluster.name = \"hpc1\""), "{}", text(&out.stdout));
    let out = site(&["check", "--json"], Some(&example()));
    let report: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(report["ok"], true);
    assert_eq!(report["differences"].as_array().unwrap().len(), 4);
}

#[test]
fn a_refused_file_is_exit_code_2() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("site.toml");
    let good = std::fs::read_to_string(example()).unwrap();
    std::fs::write(&file, good.replace("[notify]", "[notfy]")).unwrap();
    let out = site(&["check"], Some(&file));
    assert_eq!(out.status.code(), Some(2));
    let line = good.lines().position(|line| line == "[notify]").unwrap() + 1;
    let place = format!("{}:{line}:2: notfy: unknown section or key, nearest is 'notify'", file.display());
    assert!(text(&out.stderr).starts_with(&place), "{}", text(&out.stderr));
    let out = site(&["check", "--json"], Some(&file));
    assert_eq!(out.status.code(), Some(2));
    let report: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!((&report["ok"], &report["faults"][0]["line"]), (&false.into(), &line.into()));
    for arguments in [&["gen", "slurm.conf"], &["gen", "systemd"]] {
        assert_eq!(site(arguments, Some(&file)).status.code(), Some(2));
    }
    assert_eq!(site(&["check"], Some(&dir.path().join("none.toml"))).status.code(), Some(2));
    assert_eq!(site(&["gen", "nonsense"], None).status.code(), Some(2));
}

#[test]
fn everything_is_generated() {
    let dir = tempfile::tempdir().unwrap();
    let file = without_slurm(dir.path());
    for (what, part) in [
        ("slurm.conf", "PrologFlags=Alloc,Contain"),
        ("plugstack", "required /usr/lib64/slurm/spank_forebay.so"),
        ("job_submit", "function slurm_job_submit("),
        ("job_submit_module", "return { job_submit = job_submit, job_modify = job_modify }"),
        ("burst_buffer", "function slurm_bb_data_out("),
        ("burst_buffer.conf", "Directive=FOREBAY_BB"),
        ("systemd", "# mnt-forebay.mount: compute nodes"),
        ("apptainer", "bind path = /mnt/forebay-datasets"),
        ("enroot", "/mnt/forebay-datasets /mnt/forebay-datasets none"),
    ] {
        let out = site(&["gen", what], Some(&file));
        assert_eq!(out.status.code(), Some(0), "{}", text(&out.stderr));
        assert!(text(&out.stdout).contains(part), "{what}");
        let out = site(&["gen", what, "--json"], Some(&file));
        let files: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&out.stdout).unwrap();
        assert!(files.values().any(|content| content.as_str().unwrap().contains(part)), "{what}");
    }
    let at = dir.path().to_str().unwrap();
    assert_eq!(site(&["gen", "systemd", "--dir", at], Some(&example())).status.code(), Some(0));
    assert!(dir.path().join("forebayd@.service").exists());
    assert_eq!(site(&["gen", "plugstack", "--dir", at], Some(&example())).status.code(), Some(2));
}

#[test]
fn the_environment_names_the_file_and_help_explains() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_forebay-site"));
    let out = command.arg("check").env("FOREBAY_SITE", example()).output().unwrap();
    assert_eq!(out.status.code(), Some(0));
    let help = site(&["gen", "--help"], None);
    assert_eq!(help.status.code(), Some(0));
    assert!(text(&help.stdout).contains("job_submit.lua"));
}

#[test]
fn slurm_conf_is_merged_with_the_files_when_the_controller_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let (file, at) = (without_slurm(dir.path()), dir.path().display());
    let conf = format!("Include tuning.conf\nProlog={at}/prolog.d/*\nEpilog={at}/epilog.sh\n");
    std::fs::write(dir.path().join("slurm.conf"), conf).unwrap();
    std::fs::write(dir.path().join("tuning.conf"), "SchedulerParameters=bf_continue\n").unwrap();
    std::fs::create_dir(dir.path().join("prolog.d")).unwrap();
    let out = site(&["gen", "slurm.conf"], Some(&file));
    assert!(text(&out.stdout).contains("\nSchedulerParameters=bf_continue,nohold_on_prolog_fail\n"), "{out:?}");
    assert_eq!(text(&out.stderr).matches("REQUIRED").count(), 2, "{out:?}");

    std::os::unix::fs::symlink(format!("{at}/libexec/prolog"), dir.path().join("prolog.d/20-forebay")).unwrap();
    std::fs::write(dir.path().join("epilog.sh"), format!("#!/bin/sh\nexec {at}/libexec/epilog\n")).unwrap();
    let out = site(&["gen", "slurm.conf", "--keep-policy", "--from", &format!("{at}/slurm.conf")], Some(&file));
    assert!(text(&out.stdout).contains("\nSchedulerParameters=bf_continue\n"), "{out:?}");
    assert!(!text(&out.stderr).contains("REQUIRED") && !text(&out.stdout).contains("\nProlog="), "{out:?}");
    assert_eq!(site(&["gen", "slurm.conf", "--from", &format!("{at}/none")], Some(&file)).status.code(), Some(2));
    assert_eq!(site(&["gen", "plugstack", "--keep-policy"], Some(&file)).status.code(), Some(2));
}

#[test]
fn doctor_names_a_remedy_for_every_missing_part() {
    let dir = tempfile::tempdir().unwrap();
    let out = site(&["doctor", "--role", "controller", "--role", "node", "--json"], Some(&without_slurm(dir.path())));
    assert_eq!(out.status.code(), Some(1), "{out:?}");
    let report: serde_json::Value = serde_json::from_slice(&out.stdout).unwrap();
    let mut findings = report["findings"].as_array().unwrap().clone();
    // These depend on the machine that runs the test.
    findings.retain(|finding| !matches!(finding["check"].as_str(), Some("machine" | "network" | "updatedb")));
    let checks: Vec<&str> = findings.iter().map(|finding| finding["check"].as_str().unwrap()).collect();
    assert_eq!(checks, ["controller", "hooks", "hooks", "key", "storage", "stager", "mount"]);
    assert!(findings.iter().all(|finding| finding["level"] == "failed" && finding["remedy"] != ""), "{report}");
}

#[test]
fn doctor_fails_a_client_without_its_guard() {
    let dir = tempfile::tempdir().unwrap();
    let (file, client) = (without_slurm(dir.path()), UnixListener::bind(dir.path().join("node.sock")).unwrap());
    std::thread::spawn(move || {
        for guard_missing in [false, true] {
            let (stream, _) = client.accept().unwrap();
            BufReader::new(&stream).read_line(&mut String::new()).unwrap();
            let reply = serde_json::json!({ "status": {
                "version": env!("CARGO_PKG_VERSION"),
                "filesystem": "f",
                "mountpoint": "/mnt/forebay",
                "guard_missing": guard_missing,
            }});
            writeln!(&stream, "{reply}").unwrap();
        }
    });
    for expected in ["ok      mount", "but the client has no guard"] {
        let out = site(&["doctor", "--role", "node"], Some(&file));
        assert!(text(&out.stdout).contains(expected), "{out:?}");
    }
}

#[test]
fn a_gateway_that_does_not_listen_on_the_shared_address_is_not_ready() {
    let dir = tempfile::tempdir().unwrap();
    let said = |listen: &str| {
        let file = without_slurm(dir.path());
        let gateways = "gateways = { hosts = ['127.0.0.1', '127.0.0.2'], address = '127.0.0.100', interface = 'lo' }";
        let text_of_site = format!("{}{gateways}\ns3.listen = '{listen}'\n", std::fs::read_to_string(&file).unwrap());
        std::fs::write(&file, text_of_site).unwrap();
        // Without programs, it neither asks this machine's systemd nor opens a connection.
        let mut check = Command::new(env!("CARGO_BIN_EXE_forebay-site"));
        let out = check.args(["failover", "check", "--file"]).arg(&file).env("PATH", dir.path()).output().unwrap();
        assert_eq!(out.status.code(), Some(1), "{}", text(&out.stderr));
        text(&out.stderr).to_owned()
    };
    assert!(said("127.0.0.1:7480").contains("not on the shared address 127.0.0.100: set the address"));
    assert!(said("0.0.0.0:7480").contains("is not ready"));
}
