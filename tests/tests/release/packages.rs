//! The packages hold what a site needs. `tests/fresh-install` installs and uses them.

use std::process::Command;

use forebay_tests::paths;

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Packages the programs under test, and returns the folder with the results.
fn build(formats: &str) -> tempfile::TempDir {
    let out = tempfile::tempdir().unwrap();
    let mut command = Command::new(paths::workspace().join("site-config/packaging/build"));
    run(command.args(["--fast", "--format", formats, "--from"]).arg(paths::build_dir()).arg("--out").arg(out.path()));
    out
}

/// Checks the output of `list`, a shell command that prints the packaged files.
fn assert_complete(folder: &tempfile::TempDir, list: &str) {
    let files = run(Command::new("sh").args(["-ec", list]).current_dir(folder.path()));
    for file in [
        "/usr/bin/forebayd",
        "/usr/sbin/mount.forebay",
        "/usr/sbin/mount.fuse.forebay",
        "/usr/sbin/mount.fuseblk.forebay",
        "/usr/sbin/umount.fuse.forebay",
        "/usr/sbin/umount.fuseblk.forebay",
        "/usr/libexec/forebay/prolog",
        "/usr/lib64/slurm/spank_forebay.so",
        "/usr/lib/systemd/system/forebayd@.service",
        "/usr/lib/systemd/system/forebay-local.service",
        "/usr/share/man/man1/forebay-cluster-create.1.gz",
        "/usr/share/man/man1/forebayd.1.gz",
        "/usr/share/man/man8/forebay-s3.8.gz",
        "/usr/share/bash-completion/completions/forebay-site",
        "/usr/lib/systemd/system/forebay-s3.service",
        "/usr/lib/systemd/system/forebay-block@.service",
        "/usr/share/forebay/kubernetes/templates/node.yaml",
        "/usr/share/forebay/deploy/cloudformation.yaml",
        "/etc/logrotate.d/forebay-client",
        "/var/lib/forebay",
    ] {
        assert!(files.contains(file), "{file} is missing from the output of {list}:\n{files}");
    }
}

#[test]
fn every_program_names_its_commit_and_protocol() {
    for suffix in ["", "d", "-client", "-site", "-stagerd", "-prolog", "-epilog", "-s3", "-csi"] {
        let name = format!("forebay{suffix}");
        let said = run(Command::new(paths::built(&name).unwrap()).arg("--version"));
        let start = format!("{name} {} (commit ", env!("CARGO_PKG_VERSION"));
        assert!(said.starts_with(&start) && said.contains(", protocol "), "{said}");
    }
}

#[test]
fn debian_packages_are_complete() {
    let folder = build("deb");
    assert_complete(&folder, "for package in *.deb; do dpkg-deb --contents $package; done");
    let unpack = "for package in *.deb; do dpkg-deb --extract $package root; done";
    run(Command::new("sh").args(["-ec", unpack]).current_dir(folder.path()));
    for name in ["forebayd", "forebay-client", "forebay-stagerd", "forebay-s3", "forebay-csi"] {
        let link = folder.path().join("root/usr/bin").join(name);
        assert_eq!(link.read_link().unwrap().as_os_str(), "forebay");
        assert!(run(Command::new(link).arg("--version")).starts_with(&format!("{name} ")));
    }
    let shared =
        "for package in *.deb; do dpkg-deb --fsys-tarfile $package | tar -t; done | grep -v /$ | sort | uniq -d";
    assert_eq!(run(Command::new("sh").args(["-ec", shared]).current_dir(folder.path())), "", "files in two packages");
}

#[test]
fn long_rpm_packages_and_the_tarball_are_complete() {
    let folder = build("rpm,tar");
    assert_complete(&folder, "rpm --query --list --package *.rpm");
    assert_complete(&folder, "tar -tf *.tar.gz");
}

#[test]
fn programs_need_no_newer_library_than_rhel_9_has() {
    let programs = ["", "d", "-client", "-site", "-stagerd", "-prolog", "-epilog", "-s3", "-csi"]
        .map(|end| format!("forebay{end}"));
    let libraries = ["forebay_verbs", "forebay_bypass", "spank_forebay"].map(|name| format!("lib{name}.so"));
    for name in programs.iter().chain(&libraries) {
        let headers = run(Command::new("objdump").arg("--private-headers").arg(paths::built(name).unwrap()));
        assert!(!headers.contains("libstdc++"), "{name}: {headers}");
        let minor = |word: &str| word.strip_prefix("GLIBC_2.")?.split('.').next()?.parse::<u32>().ok();
        let newest = headers.split_whitespace().filter_map(minor).max();
        assert!(newest.is_some_and(|minor| minor <= 34), "{name}: {headers}");
    }
}
