//! Generates the settings of the kernel's NFS server and of Samba from the `[[share]]` entries.

use crate::{Gateways, Protocol, Share, SiteConfig};

/// Where nfsdcld records its clients, from the filesystem's root. The next gateway then lets them reclaim their locks.
const NFS_STATE: &str = ".forebay-nfs";

fn path_of(config: &SiteConfig, share: &Share) -> String {
    let mount = config.node.mount.display();
    if share.directory().is_empty() { mount.to_string() } else { format!("{mount}/{}", share.directory()) }
}

/// Identifies a share in file handles: the same on every gateway and in every release. It is 128-bit FNV-1a.
fn fsid(config: &SiteConfig, share: &Share) -> String {
    let text = format!("{}/{}/{}", config.cluster.name, config.storage.filesystem, share.name);
    let step = |hash: u128, byte| (hash ^ u128::from(byte)).wrapping_mul(0x0100_0000_0000_0000_0000_013b);
    format!("{:032x}", text.bytes().fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d, step))
}

/// The file for `/etc/exports.d`.
pub fn exports(config: &SiteConfig, shares: &[Share]) -> String {
    let mut text =
        "# forebay.exports, by `forebay-site gen exports`. The mount must have the option export.\n".to_owned();
    for share in shares.iter().filter(|share| share.has_nfs()) {
        let access = if share.read_only { "ro" } else { "rw" };
        let squash = if share.root_squash { "root_squash" } else { "no_root_squash" };
        let (mount, id) = (config.node.mount.display(), fsid(config, share));
        let options =
            format!("sec={},{access},{squash},sync,no_subtree_check,mountpoint={mount},fsid={id}", share.security);
        let clients: String = share.clients.iter().map(|client| format!(" {client}({options})")).collect();
        text += &format!("\"{}\"{clients}\n", path_of(config, share));
    }
    text
}

/// The file for `/etc/nfs.conf.d`.
pub fn nfs_conf(config: &SiteConfig, shares: &[Share]) -> String {
    let has_version_3 = shares.iter().any(|share| share.protocols.contains(&Protocol::Nfs3));
    format!(
        "\
# forebay.conf, by `forebay-site gen nfs.conf`.
[nfsd]
vers3={}
vers4.0=n
threads=32

[nfsdcld]
storagedir={}/{NFS_STATE}
",
        if has_version_3 { "y" } else { "n" },
        config.node.mount.display()
    )
}

/// What nfsdcld's drop-in adds, so that NFS clients can reclaim their locks after a restart or a failover.
pub(super) fn nfsdcld_settings(config: &SiteConfig, gateways: &Gateways) -> String {
    let directory = format!("{}/{NFS_STATE}", config.node.mount.display());
    let server = if gateways.address.is_empty() { "%H" } else { &gateways.address };
    format!(
        "\
# It reads its database once, and another gateway may have changed that since.
PartOf=nfs-server.service

[Service]
Type=forking
ExecStartPre=/bin/mkdir -p -m 700 \"{directory}\"
# The last server's locks would refuse the reclaims, so this waits for one of them. Those in other shards end up to 3 s later.
ExecStart=
ExecStart=/usr/bin/flock \"{directory}/{server}.lock\" /bin/sh -c 'sleep 3; exec /usr/sbin/nfsdcld'
"
    )
}

/// What nfs-server's drop-in adds if gateways share an address.
pub(super) fn nfs_server_settings(gateways: &Gateways) -> String {
    if gateways.address.is_empty() {
        return String::new();
    }
    format!(
        "
[Service]
# Clients reclaim locks only from a server with the same scope, which nfsd takes from the host's name.
ExecStart=
ExecStart=/usr/bin/unshare --uts /bin/sh -c 'echo forebay-{} >/proc/sys/kernel/hostname && exec /usr/sbin/rpc.nfsd'
",
        gateways.address
    )
}

/// The file for `/etc/sysctl.d`.
pub fn nfs_sysctl() -> String {
    "# By `forebay-site install`. nfsd must grant no delegation, because other nodes cannot recall one.\nfs.leases-enable = 0\n"
        .to_owned()
}

/// The sections to include at the end of `smb.conf`.
pub fn smb_conf(config: &SiteConfig, shares: &[Share]) -> String {
    let mut text = "# forebay.conf, by `forebay-site gen smb.conf`: include it at the end of smb.conf.\n".to_owned();
    let is_name = |client: &String| client.contains(char::is_alphabetic) && !client.contains(':');
    if shares.iter().any(|share| share.has_smb() && share.clients.iter().any(is_name)) {
        text += "\n[global]\n    # Otherwise no host name in `hosts allow` matches.\n    hostname lookups = yes\n";
    }
    for share in shares.iter().filter(|share| share.has_smb()) {
        let client = |it: &String| if it == "*" { "ALL".into() } else { it.trim_start_matches('*').to_owned() };
        text += &format!(
            "
[{}]
    path = {}
    read only = {}
    hosts allow = {}
    hosts deny = ALL
{}    # Other nodes cannot break an oplock, and can create names that differ only in case.
    oplocks = no
    level2 oplocks = no
    strict locking = yes
    case sensitive = yes
    vfs objects = catia shadow_copy2
    # What Windows forbids in a name becomes a private character. Not one from U+F000 on: clients store names with those.
    mangled names = no
    catia:mappings = 0x22:0xef20,0x2a:0xef21,0x3a:0xef22,0x3c:0xef23,0x3e:0xef24,0x3f:0xef25,0x5c:0xef26,0x7c:0xef27
    # Scheduled snapshots are the previous versions.
    shadow:mountpoint = {}
    shadow:snapdir = .snapshots
    shadow:snapprefix = .*
    shadow:delimiter = -20
    shadow:format = -%Y%m%d-%H%M%S
",
            share.name,
            path_of(config, share),
            if share.read_only { "yes" } else { "no" },
            share.clients.iter().map(client).collect::<Vec<_>>().join(" "),
            if share.root_squash { "    invalid users = root\n" } else { "" },
            config.node.mount.display(),
        );
        for (kind, mode) in [("create", &share.file_mode), ("directory", &share.directory_mode)] {
            if !mode.is_empty() {
                text += &format!("    {kind} mask = {mode}\n    force {kind} mode = {mode}\n");
            }
        }
    }
    text
}
