//! Bind settings for container runtimes.
//!
//! A job's `FOREBAY_*` variables and its `LD_PRELOAD` hold paths of the host, so a container needs the mounts and the bypass
//! library at those same paths.

use crate::schema::SiteConfig;

/// Lines for `apptainer.conf` (or `singularity.conf`).
pub fn apptainer(config: &SiteConfig) -> String {
    let paths = [Some(config.node.mount.clone()), config.dataset_mount(), Some(config.bypass.library.clone())];
    let lines: String = paths.iter().flatten().map(|path| format!("bind path = {}\n", path.display())).collect();
    format!(
        "\
# Forebay's lines of apptainer.conf on compute nodes, by `forebay-site gen apptainer`.
# Apptainer skips them with --contain: pass the same paths with --bind then.
{lines}"
    )
}

/// The file `/etc/enroot/mounts.d/50-forebay.fstab`, which Pyxis jobs use too.
pub fn enroot(config: &SiteConfig) -> String {
    let mounts = [
        (Some(config.node.mount.clone()), "x-create=dir,bind,rw"),
        (config.dataset_mount(), "x-create=dir,rbind,ro"),
        (Some(config.bypass.library.clone()), "x-create=file,bind,ro"),
    ];
    let line = |(path, options): (Option<std::path::PathBuf>, &str)| {
        Some(format!("{0} {0} none {options},nosuid,nodev,nofail,silent\n", path?.display()))
    };
    let lines: String = mounts.into_iter().filter_map(line).collect();
    format!(
        "\
# /etc/enroot/mounts.d/50-forebay.fstab on compute nodes, by `forebay-site gen enroot`.
# nofail: containers start on a node without Forebay too.
{lines}"
    )
}

/// The values of the Helm chart that come from `site.toml`.
pub fn helm_values(config: &SiteConfig) -> String {
    // JSON is valid YAML, and quotes any name.
    let hosts: serde_json::Value = config.storage.hosts.iter().map(ToString::to_string).collect();
    let (filesystem, mount) = (serde_json::json!(config.storage.filesystem), serde_json::json!(config.node.mount));
    format!("# By `forebay-site gen helm-values`.\nhosts: {hosts}\nfilesystem: {filesystem}\nmount: {mount}\n")
}
