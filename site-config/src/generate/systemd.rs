//! Generates systemd units: one storage daemon per storage directory, the stager, and the compute nodes' mount.

use crate::schema::SiteConfig;

/// One file below `/etc/systemd/system`.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Unit {
    /// Its name.
    pub name: String,
    /// Its content.
    pub content: String,
    /// Which hosts it is for.
    pub hosts: &'static str,
}

/// Returns all units of a site. `site` is the path of `site.toml` on every host.
#[must_use]
pub fn systemd(config: &SiteConfig, site: &str) -> Vec<Unit> {
    let mut units = vec![forebayd(config), stagerd(config, site), mount(config)];
    units.extend(config.admin.is_on().then(|| admin(config, site)));
    units
}

fn forebayd(config: &SiteConfig) -> Unit {
    let (bin, key) = (config.paths.bin.display(), config.storage.key_file.display());
    let metrics = config.metrics.at(config.metrics.host_port).map(|at| format!(" --metrics {at}")).unwrap_or_default();
    let content = format!(
        "\
[Unit]
Description=Forebay storage daemon %i
# Directory tiers are usually network filesystems.
After=network-online.target remote-fs.target
Wants=network-online.target

[Service]
# One file per instance sets FOREBAYD_OPTIONS; see `forebayd --help`.
EnvironmentFile=-/etc/forebay/forebayd-%i.env
ExecStart={bin}/forebayd --dir /var/lib/forebay/%i --key \"{key}\"{metrics} $FOREBAYD_OPTIONS
Restart=always
RestartSec=1
# Keep the OOM killer away from the storage daemon.
OOMScoreAdjust=-900
LimitNOFILE=1048576
LimitMEMLOCK=infinity
TimeoutStopSec=60
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
"
    );
    Unit { name: "forebayd@.service".to_owned(), content, hosts: "storage hosts, one instance per storage directory" }
}

fn stagerd(config: &SiteConfig, site: &str) -> Unit {
    let bin = config.paths.bin.display();
    let variable = SiteConfig::PATH_VARIABLE;
    let content = format!(
        "\
[Unit]
Description=Forebay stager
After=network-online.target slurmctld.service
Wants=network-online.target

[Service]
Environment={variable}={site}
ExecStart={bin}/forebay-stagerd
# Only the stager gets SIGTERM, so that it does not see its Slurm commands fail first.
KillMode=mixed
Restart=always
RestartSec=1
StateDirectory=forebay
RuntimeDirectory=forebay
RuntimeDirectoryPreserve=yes
RuntimeDirectoryMode=0755
LimitNOFILE=65536
TimeoutStopSec=30

[Install]
WantedBy=multi-user.target
"
    );
    Unit { name: "forebay-stagerd.service".to_owned(), content, hosts: "the host of slurmctld" }
}

fn admin(config: &SiteConfig, site: &str) -> Unit {
    let bin = config.paths.bin.display();
    let variable = SiteConfig::PATH_VARIABLE;
    let content = format!(
        "\
[Unit]
Description=Forebay REST API, dashboard and webhook
After=network-online.target forebay-stagerd.service
Wants=network-online.target

[Service]
Environment={variable}={site}
ExecStart={bin}/forebay admin serve
Restart=always
RestartSec=5
StateDirectory=forebay
NoNewPrivileges=yes
TimeoutStopSec=30

[Install]
WantedBy=multi-user.target
"
    );
    Unit { name: "forebay-admin.service".to_owned(), content, hosts: "the host of slurmctld" }
}

fn mount(config: &SiteConfig) -> Unit {
    let content = format!(
        "\
[Unit]
Description=Forebay on this compute node
After=network-online.target
Wants=network-online.target
# The client daemon outlives jobs, and must be running before slurmd starts one.
Before=slurmd.service

[Mount]
What={}
Where={}
Type=forebay
Options=_netdev,{}
TimeoutSec=60
# RDMA locks the client's buffers in memory.
LimitMEMLOCK=infinity

[Install]
WantedBy=multi-user.target
",
        config.mount_source(),
        config.node.mount.display(),
        config.mount_options(),
    );
    let name = format!("{}.mount", escape_path(&config.node.mount.to_string_lossy()));
    Unit { name, content, hosts: "compute nodes" }
}

/// Escapes a path as a unit name. systemd requires a mount unit to be named after its mount point.
fn escape_path(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    if parts.is_empty() {
        return "-".to_owned();
    }
    let joined = parts.join("/");
    let mut out = String::new();
    for (at, byte) in joined.bytes().enumerate() {
        match byte {
            b'/' => out.push('-'),
            b'.' if at == 0 => out.push_str("\\x2e"),
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b':' | b'_' | b'.' => out.push(char::from(byte)),
            _ => out.push_str(&format!("\\x{byte:02x}")),
        }
    }
    out
}

#[cfg(test)]
#[path = "systemd_tests.rs"]
mod tests;
