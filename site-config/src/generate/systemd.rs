//! Generates systemd units: one storage daemon per storage directory, the stager, and the compute nodes' mount.
//!
//! A host with several roles starts them in this order, and stops them in reverse: network filesystems, each `forebayd`,
//! `forebay-local.service`, then the mount and the stager. `forebayd` does not name the mount in `Before=`: a mount
//! without `nofail`, as in an older unit or in fstab, precedes `remote-fs.target`, and the order would be a cycle.

use super::shares::{nfs_server_settings, nfsdcld_settings};
use crate::Share;
use crate::schema::SiteConfig;

const REMOUNT: &str = "forebay-remount.service";

/// One file below `/etc/systemd/system`.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct Unit {
    pub name: String,
    pub content: String,
    /// Which hosts it is for.
    pub hosts: &'static str,
}

/// Returns all units of a site. `site` is the path of `site.toml` on every host.
pub fn systemd(config: &SiteConfig, site: &str) -> Vec<Unit> {
    let mut units = vec![forebayd(config), stagerd(config, site), mount(config)];
    units.extend(config.admin.is_on().then(|| admin(config, site)));
    units.push(local());
    units
}

/// Returns the units of a gateway. Its mount replaces that of [`systemd`], and a name with a slash is a drop-in.
pub fn gateway_units(config: &SiteConfig, site: &str) -> Vec<Unit> {
    let mut units = Vec::from_iter(config.s3.address().map(|_| s3(config, site)));
    if config.share.is_empty() {
        return units;
    }
    let mut exported = config.clone();
    exported.mount.options += if config.mount.options.is_empty() { "export" } else { ",export" };
    let mut mount = Unit { hosts: "gateways", ..mount(&exported) };
    mount.content = mount.content.replacen("\nWants=", &format!("\nWants={REMOUNT} "), 1);
    units.push(remount(config, &mount.name));
    let mut services = Vec::new();
    if config.share.iter().any(Share::has_nfs) {
        services.push(("nfs-server", nfs_server_settings(&config.gateways)));
        services.push(("nfsdcld", nfsdcld_settings(config, &config.gateways)));
        services.push(("nfs-mountd", String::new()));
    }
    if config.share.iter().any(Share::has_smb) {
        // Debian's name, and that of other distributions.
        services.extend(["smbd", "smb"].map(|name| (name, String::new())));
    }
    // With a dead mount they would return errors. While they are stopped, their clients wait. Those that are enabled
    // start with the mount, and a standby's are not.
    let bind = |(name, more)| Unit {
        name: format!("{name}.service.d/forebay.conf"),
        content: format!("[Unit]\nBindsTo={0}\nAfter={0}\n{more}\n[Install]\nWantedBy={0}\n", mount.name),
        hosts: "gateways",
    };
    units.extend(services.into_iter().map(bind));
    units.push(mount);
    units
}

/// The unit that replaces a gateway's dead mount, which no Prolog does there. Its mount unit would stay active.
fn remount(config: &SiteConfig, mount: &str) -> Unit {
    let path = config.node.mount.display();
    let content = format!(
        "\
[Unit]
Description=Mount Forebay again when no client serves it
StartLimitIntervalSec=0

[Service]
Environment=LC_ALL=C \"MOUNTPOINT={path}\"
# The restart stops the servers that are bound to the mount, and starts them again.
ExecStart=/bin/sh -c 'until stat -f \"$$MOUNTPOINT\" 2>&1 | grep -q \"not connected\"; do sleep 1; done; \\
    systemctl restart \"$$0\" && exit; umount -l \"$$MOUNTPOINT\"; \\
    until systemctl start \"$$0\"; do sleep 5; done' {escaped}
Restart=always
RestartSec=1
",
        escaped = mount.replace('\\', "\\\\"),
    );
    Unit { name: REMOUNT.to_owned(), content, hosts: "gateways" }
}

/// Returns the template unit that serves one block image over NBD.
pub fn block_unit(config: &SiteConfig) -> Unit {
    let (bin, mount) = (config.paths.bin.display(), mount(config).name);
    let content = format!(
        "\
[Unit]
Description=Forebay NBD server %i
# Its device returns errors once the client has gone.
BindsTo={mount}
After={mount}
# A server that has died on another node keeps the image's lock until its session ends.
StartLimitIntervalSec=0

[Service]
# It sets IMAGE, LISTEN and TLS_PSK, and may set OPTIONS; see `forebay block serve --help`.
EnvironmentFile=/etc/forebay/block-%i.env
ExecStart={bin}/forebay block serve ${{IMAGE}} --listen ${{LISTEN}} --tls-psk ${{TLS_PSK}} $OPTIONS
Restart=always
RestartSec=2
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target {mount}
"
    );
    Unit { name: "forebay-block@.service".to_owned(), content, hosts: "gateways, one instance per image" }
}

fn s3(config: &SiteConfig, site: &str) -> Unit {
    let (bin, variable) = (config.paths.bin.display(), SiteConfig::PATH_VARIABLE);
    let content = format!(
        "\
[Unit]
Description=Forebay S3 gateway
After=network-online.target nss-user-lookup.target forebay-local.service
Wants=network-online.target
# The gateway exits if the storage hosts are down when it starts, and must come back with them.
StartLimitIntervalSec=0

[Service]
Type=notify
Environment={variable}={site}
ExecStart={bin}/forebay-s3
Restart=always
RestartSec=2
LimitNOFILE=65536
NoNewPrivileges=yes
ProtectSystem=strict
TimeoutStopSec=40

[Install]
WantedBy=multi-user.target
"
    );
    Unit { name: "forebay-s3.service".to_owned(), content, hosts: "gateways" }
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
Wants=network-online.target forebay-local.service
Before=forebay-local.service
StartLimitIntervalSec=0

[Service]
Type=notify
# After a crash, the recovery of large drives takes a while.
TimeoutStartSec=infinity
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

/// The unit that stands for all instances of `forebayd@`, because `After=` cannot name a template. It is also the last
/// to stop while the network and the local storage are up.
fn local() -> Unit {
    let content = r"[Unit]
Description=Forebay's storage and mounts on this host
After=network-online.target

[Service]
Type=oneshot
RemainAfterExit=yes
# At shutdown, end the clients of mounts that are busy or were made by hand. Each refuses further calls, and flushes.
ExecStop=/bin/sh -c 'systemctl is-system-running | grep -qx stopping || exit 0; \
    pids=$$(find /proc/[0-9]*/comm -user root -exec grep -lsx forebay-client {} + 2>/dev/null | cut -d / -f 3); \
    for pid in $$pids; do kill $$pid; done; \
    for pid in $$pids; do while [ -e /proc/$$pid/exe ]; do sleep 0.1; done; done'
TimeoutStopSec=300
";
    Unit {
        name: "forebay-local.service".to_owned(),
        content: content.to_owned(),
        hosts: "storage hosts, compute nodes",
    }
}

fn stagerd(config: &SiteConfig, site: &str) -> Unit {
    let bin = config.paths.bin.display();
    let variable = SiteConfig::PATH_VARIABLE;
    let content = format!(
        "\
[Unit]
Description=Forebay stager
After=network-online.target slurmctld.service forebay-local.service
Wants=network-online.target
# The stager exits if the storage hosts are down when it starts, and must come back with them.
StartLimitIntervalSec=0

[Service]
Type=notify
TimeoutStartSec=300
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
After=network-online.target forebay-stagerd.service forebay-local.service
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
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
After=network-online.target forebay-local.service
Wants=network-online.target forebay-local.service
# The client daemon outlives jobs, and must be running before slurmd starts one or a user logs in.
Before=slurmd.service systemd-user-sessions.service

[Mount]
What={}
Where={}
Type=forebay
# Without nofail, the mount would precede remote-fs.target, and so a forebayd on this host.
Options=_netdev,nofail,{}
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
