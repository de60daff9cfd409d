//! End-to-end tests of `forebay-site init` and `forebay-site install`, in a system image.

use std::fs;
use std::path::Path;
use std::process::Command;

use forebay_site_config::{SiteConfig, generate};

const SITE: &str = "etc/forebay/site.toml";

/// Runs the program in `root`, and returns its exit code and everything that it printed.
fn site(root: &Path, arguments: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_forebay-site"));
    let output = command.args(arguments.split(' ')).current_dir(root).env_remove("FOREBAY_SITE").output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn read(root: &Path, path: &str) -> String {
    fs::read_to_string(root.join(path)).unwrap()
}

/// Returns an image with a `site.toml` that needs no installed Slurm, and with `files`.
fn image(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let site =
        "schema = 1\ncluster = { name = 'c', slurm = '24.11' }\nstorage = { hosts = ['a:1'], filesystem = 'f' }\n";
    for (path, text) in files.iter().chain(&[(SITE, site)]) {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

#[test]
fn init_writes_a_valid_file_and_replaces_none() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let (code, said) = site(root, &format!("init --cluster c --hosts a:port --file {SITE}"));
    assert!(code == 2 && !root.join(SITE).exists(), "{said}");
    let (code, said) = site(root, &format!("init --cluster c --hosts a,b:9 --file {SITE}"));
    assert_eq!(code, 0, "{said}");
    let config = SiteConfig::load(root.join(SITE)).unwrap();
    assert_eq!(config.storage.hosts.iter().map(ToString::to_string).collect::<Vec<_>>(), ["a:7440", "b:9"]);
    assert!(config.cluster.name == "c" && config.access.is_empty());
    let (code, said) = site(root, &format!("init --cluster d --hosts a --file {SITE}"));
    assert!(code == 2 && said.contains("exists already"), "{said}");
    assert!(read(root, SITE).contains("name = \"c\""));
}

#[test]
fn install_shows_its_changes_and_makes_them_only_when_told() {
    let dir = image(&[]);
    let root = dir.path();
    for (option, expected) in [("", 2), (" --dry-run", 0)] {
        let (code, said) = site(root, &format!("install --root . --role node{option}"));
        assert!(code == expected && said.contains("  + Where=/mnt/forebay\n"), "{said}");
        assert!(!root.join("etc/systemd").exists() && !root.join("etc/slurm").exists());
    }
    assert_eq!(site(root, "install --root . --role node --yes").0, 0);
    assert_eq!(fs::read_dir(root.join("etc/systemd/system")).unwrap().count(), 2);
    assert!(read(root, "etc/systemd/system/forebay-local.service").contains("ExecStop="));
    assert!(read(root, "etc/systemd/system/mnt-forebay.mount").contains("Type=forebay"));
    assert_eq!(site(root, "install --root . --role node"), (0, "Every file is up to date.\n".to_owned()));
}

#[test]
fn install_keeps_what_the_site_has() {
    let (conf, own) = ("Include /etc/slurm/more.conf\n", "-- ours\n");
    let plugins = "optional other.so\noptional /old/spank_forebay.so\nrequired last.so";
    let dir = image(&[
        ("etc/slurm/slurm.conf", conf),
        ("etc/slurm/more.conf", "PrologFlags=X11\n"),
        ("etc/slurm/job_submit.lua", own),
        ("etc/slurm/plugstack.conf", plugins),
    ]);
    let root = dir.path();
    let (code, said) = site(root, "install --root . --role controller --yes");
    assert!(code == 0 && said.contains("  - optional /old/spank_forebay.so\n"), "{said}");
    assert!(said.contains("next: add `Include forebay.conf`") && said.contains("next: call forebay.lua"));
    assert_eq!([read(root, "etc/slurm/slurm.conf"), read(root, "etc/slurm/job_submit.lua")], [conf, own]);
    assert_eq!(read(root, "etc/slurm/forebay.lua"), generate::job_submit_module());
    assert!(read(root, "etc/slurm/forebay.conf").contains("PrologFlags=X11,Alloc,"));
    let now = read(root, "etc/slurm/plugstack.conf");
    let names: Vec<&str> = now.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    assert_eq!(names, ["other.so", "/usr/lib64/slurm/spank_forebay.so", "last.so"]);
    assert_eq!(read(root, "etc/slurm/plugstack.conf.forebay-old"), plugins);
    assert!(read(root, "etc/systemd/system/forebay-stagerd.service").contains("=/etc/forebay/site.toml\n"));
}

#[test]
fn install_follows_plug_stack_config_and_names_the_backup_controller() {
    let dir = image(&[("etc/slurm/slurm.conf", "SlurmctldHost=a\nSlurmctldHost=b\nPlugStackConfig=/opt/spank.conf\n")]);
    let (code, said) = site(dir.path(), "install --root . --role controller --yes");
    assert!(code == 0 && said.contains("next: run this command on every SlurmctldHost"), "{said}");
    assert!(read(dir.path(), "opt/spank.conf").contains("spank_forebay.so"));
    assert!(!dir.path().join("etc/slurm/plugstack.conf").exists());
}

#[test]
fn install_writes_nothing_outside_its_root() {
    let (dir, outside) = (image(&[]), tempfile::tempdir().unwrap());
    std::os::unix::fs::symlink(outside.path(), dir.path().join("etc/slurm")).unwrap();
    let (code, said) = site(dir.path(), "install --root . --role login --yes");
    assert!(code == 2 && said.contains("leads out of"), "{said}");
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

#[test]
fn check_removal_names_each_setting_that_needs_the_package() {
    const PLUGIN: &str = "required /usr/lib64/slurm/spank_forebay.so\r\n";
    let check = |files: &[(&str, &str)]| {
        let dir = image(&[&[("slurm.conf", "")], files].concat());
        let root = dir.path();
        let slurm = format!("slurm = {{ conf = '{}/slurm.conf', scontrol = '/bin/false' }}\n", root.display());
        fs::write(root.join(SITE), read(root, SITE) + &slurm).unwrap();
        site(root, &format!("check-removal --file {SITE}"))
    };
    let script = generate::job_submit();
    let cases: [(&[(&str, &str)], &str); 5] = [
        (&[("plugstack.conf", PLUGIN)], "/plugstack.conf"),
        (&[("plugstack.conf", "include more/*.conf"), ("more/a.conf", PLUGIN)], "more/a.conf"),
        (&[("slurm.conf", "PlugStackConfig=other"), ("other", PLUGIN)], "/other"),
        (&[("slurm.conf", "INCLUDE f.conf"), ("f.conf", "epilog=/usr/libexec/forebay/epilog")], "remove Epilog="),
        (&[("slurm.conf", "JobSubmitPlugins=lua"), ("job_submit.lua", &script)], "JobSubmitPlugins"),
    ];
    for (files, named) in cases {
        let (code, output) = check(files);
        assert!(code == 1 && output.contains(named), "{named}: {output}");
    }
    let (code, output) = check(&[
        ("plugstack.conf", &format!("#{PLUGIN}optional other.so")),
        ("slurm.conf", "#Prolog=/usr/libexec/forebay/prolog"),
        ("job_submit.lua", &script),
    ]);
    assert_eq!(code, 0, "{output}");
}
