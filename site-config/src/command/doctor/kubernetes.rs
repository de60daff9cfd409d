//! Checks of a Kubernetes node: the mount that volumes are bound from, and the node's plugin.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::Report;
use crate::SiteConfig;
use crate::command::program;

const KUBELET_DIRECTORY: &str = "/var/lib/kubelet";

pub fn check(config: &SiteConfig, report: &mut Report) {
    check_mount(&config.node.mount, report);
    let directory = kubelet_directory();
    let names = std::fs::read_dir(directory.join("plugins")).into_iter().flatten().flatten();
    let names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let drivers: Vec<String> = names.filter(|name| name.contains("forebay")).collect();
    if drivers.is_empty() {
        let text = format!("{}/plugins has no driver with 'forebay' in its name", directory.display());
        report.fail("csi", text, "run as root; install the Helm chart, and check its nodeSelector and tolerations");
    }
    for driver in drivers {
        let connect =
            |path: String| UnixStream::connect(directory.join(&path)).map_err(|error| format!("{path}: {error}"));
        let remedy = |container| format!("see the log of the container {container} in the plugin's pod on this node");
        match (connect(format!("plugins/{driver}/csi.sock")), connect(format!("plugins_registry/{driver}-reg.sock"))) {
            (Err(error), _) => report.fail("csi", format!("the plugin does not answer on {error}"), remedy("plugin")),
            (_, Err(error)) => {
                report.fail("csi", format!("the plugin is not registered: {error}"), remedy("registrar"))
            }
            _ => report.pass("csi", format!("the plugin {driver} answers, and is registered")),
        }
    }
}

/// The client may run in a pod, so this does not ask it on its socket.
fn check_mount(mount: &Path, report: &mut Report) {
    let shown = mount.display();
    let find = |column, path: &Path| program::run(Command::new("findmnt").args(["-no", column, "--target"]).arg(path));
    let is_ours = find("FSTYPE", mount).is_ok_and(|kind| kind.contains("forebay"));
    match program::run(Command::new("stat").arg("--file-system").arg(mount)) {
        Ok(_) if is_ours => report.pass("mount", format!("the mount at {shown} answers")),
        Ok(_) => report.fail("mount", format!("Forebay is not mounted at {shown}"), "mount it, or set client.enabled"),
        Err(error) => report.fail("mount", error, "restart the mount, or delete the client's pod on this node"),
    }
    let parent = mount.parent().unwrap_or(mount);
    if find("PROPAGATION", parent).is_ok_and(|flags| !flags.contains("shared")) {
        let text = format!("{} is not on a shared mount, so the plugin would miss a new client", parent.display());
        report.fail("mount", text, "mount --make-rshared /");
    }
}

/// The `--root-dir` of the running kubelet, or its default.
fn kubelet_directory() -> PathBuf {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut lines = processes.filter_map(|process| std::fs::read_to_string(process.path().join("cmdline")).ok());
    let given = lines.find_map(|line| {
        let mut words = line.split(['\0', '=']);
        words.next().filter(|program| program.ends_with("kubelet"))?;
        words.skip_while(|word| *word != "--root-dir").nth(1).map(PathBuf::from)
    });
    given.unwrap_or_else(|| KUBELET_DIRECTORY.into())
}
