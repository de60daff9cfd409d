//! The gateways and the deployment templates, with real clients and servers. The checks of S3 are the programs in `tests/gateways`.

mod block;
mod csi;
mod deploy;
mod s3;
mod shares;

use std::time::Duration;

use forebay_tests::{ClusterSettings, Lab, Mounted, paths, script};

const SOON: Duration = Duration::from_secs(300);

/// Defines `write_site`, which writes the least `site.toml` for the lab's cluster.
const WRITE_SITE: &str = r#"
write_site() { printf 'schema = 1\ncluster.name = "lab"\nstorage = { hosts = ["%s"], filesystem = "demo" }\n' ${HOSTS%%,*} >/etc/forebay/site.toml; }
"#;

fn settings() -> ClusterSettings {
    ClusterSettings { drive_mib: 512, ..ClusterSettings::small() }
}

/// Runs an administrator's script on a client.
#[track_caller]
fn run(at: &Mounted, place: usize, text: &str, deadline: Duration) -> String {
    script::run(&at.cluster, at.client(place), &format!("{WRITE_SITE}{text}"), deadline)
        .unwrap_or_else(|error| panic!("{error}"))
}

/// Copies `tests/gateways` into the lab's shared folder.
fn share_scripts(lab: &Lab) {
    let scripts =
        std::fs::read_dir(paths::workspace().join("tests/gateways")).unwrap().map(|entry| entry.unwrap().path());
    for script in scripts.filter(|path| path.is_file()).chain([paths::workspace().join("fs/csi/csi.proto")]) {
        std::fs::copy(&script, lab.shared().join(script.file_name().unwrap())).unwrap();
    }
}

#[test]
fn the_demo_takes_a_dataset_in_over_s3_and_its_result_out_over_s3_and_smb() {
    let done = std::process::Command::new(paths::built("forebay-demo").unwrap()).arg("--gateways").output().unwrap();
    let said = String::from_utf8_lossy(&done.stdout) + String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success() && said.contains("All checks passed"), "{said}");
}
