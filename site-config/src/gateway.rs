//! `[s3]`, `[[share]]` and `[gateways]`: serving filesystems over S3, NFS and SMB.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A key, the cause and the remedy.
type Fault = (&'static str, &'static str, &'static str);

fn port(number: u16) -> NonZeroU16 {
    NonZeroU16::new(number).expect("not 0")
}

fn has_only(text: &str, marks: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || marks.contains(it))
}

fn is_plain_path(path: &str) -> bool {
    path.is_empty() || path.split('/').all(|name| !matches!(name, "" | "." | ".."))
}

/// Whether a text is `*`, an address, a network, a host name or `*.DOMAIN`.
fn is_client(text: &str) -> bool {
    let (host, bits) = text.split_once('/').map_or((text, None), |(host, bits)| (host, Some(bits)));
    if let Ok(address) = host.parse::<IpAddr>() {
        let most = if address.is_ipv4() { 32 } else { 128 };
        return bits.is_none_or(|bits| bits.parse().is_ok_and(|bits: u8| bits <= most));
    }
    let name = text.trim_prefix("*.");
    text == "*" || (has_only(name, ".-_") && !name.starts_with('-') && name.contains(|it: char| it.is_alphabetic()))
}

/// `[s3]`: the S3 gateway.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct S3 {
    /// `IP:PORT`; empty for no gateway.
    pub listen: String,
    /// PEM file with the certificate chain.
    pub certificate: PathBuf,
    /// PEM file with its key.
    pub private_key: PathBuf,
    /// Whether to serve without TLS.
    pub plain_http: bool,
    /// The domain in front of which a bucket's name may stand; empty for none.
    pub domain: String,
    /// `FILESYSTEM/DIRECTORY`, in which users create buckets; empty if they cannot.
    pub new_buckets: String,
    /// The permission bits that new files and directories lack, in octal.
    pub umask: String,
    /// Whether to log a line for each request.
    pub access_log: bool,
    /// The longest lifetime of the keys that users create for themselves, as in `90d`; empty if they cannot.
    pub user_keys: String,
    /// The port of its metrics, if `[metrics]` is enabled.
    pub metrics_port: NonZeroU16,
    /// The port at which HAProxy listens.
    pub balancer_port: NonZeroU16,
}

impl Default for S3 {
    fn default() -> Self {
        Self {
            listen: String::new(),
            certificate: "/etc/forebay/s3.crt".into(),
            private_key: "/etc/forebay/s3.key".into(),
            plain_http: false,
            domain: String::new(),
            new_buckets: String::new(),
            umask: "022".into(),
            access_log: false,
            user_keys: String::new(),
            metrics_port: port(9443),
            balancer_port: port(443),
        }
    }
}

impl S3 {
    /// Where the gateway listens; `None` if there is none.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listen.parse().ok()
    }

    /// Whether the gateway answers at `address` when its machine has that.
    pub fn listens_at(&self, address: IpAddr) -> bool {
        let covers = |own: IpAddr| own == address || (own.is_unspecified() && (own.is_ipv6() || address.is_ipv4()));
        self.address().is_some_and(|own| covers(own.ip()))
    }

    /// The filesystem and the directory of `new_buckets`, without slashes at their ends.
    pub fn place_of_new_buckets(&self) -> Option<(&str, &str)> {
        let place = self.new_buckets.trim_end_matches('/');
        (!self.new_buckets.is_empty()).then(|| place.split_once('/').unwrap_or((place, "")))
    }

    /// `umask` as a number; `None` if it is invalid.
    pub fn umask_bits(&self) -> Option<u16> {
        u16::from_str_radix(&self.umask, 8).ok().filter(|bits| *bits <= 0o077)
    }

    /// `user_keys` in seconds; `None` if users cannot create keys.
    pub fn user_key_lifetime_s(&self) -> Option<u64> {
        forebay_directive::parse_duration_s(&self.user_keys).ok().filter(|seconds| *seconds > 0)
    }

    /// The first key that cannot work, with the cause and the remedy.
    pub fn impossible(&self) -> Option<(&'static str, &'static str, &'static str)> {
        Some(match self.place_of_new_buckets() {
            _ if !self.listen.is_empty() && self.address().is_none() => {
                ("listen", "this is not an address and a port", "write it as in \"0.0.0.0:7480\"")
            }
            _ if !self.domain.is_empty() && !has_only(&self.domain, ".-") => {
                ("domain", "this is not a domain", "write it without a port, as in \"s3.example.org\"")
            }
            Some((fs, dir)) if fs.is_empty() || !is_plain_path(dir) => {
                ("new_buckets", "this is not a filesystem and a directory", "write it as in \"scratch/buckets\"")
            }
            _ if !self.user_keys.is_empty() && self.user_key_lifetime_s().is_none() => {
                ("user_keys", "this is not the longest lifetime of a key", "write it as in \"90d\"")
            }
            _ if self.umask_bits().is_none() => {
                ("umask", "this is not an octal number from 000 to 077", "write it as in \"027\"")
            }
            _ => return None,
        })
    }
}

/// `[gateways]`: the machines that share the work, and the addresses that move between them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Gateways {
    /// Their IP addresses.
    pub hosts: Vec<IpAddr>,
    /// The IP address that clients use; empty for none.
    pub address: String,
    /// One more address for each of `hosts`, at which it serves S3, and which another takes while it is down.
    pub s3_addresses: Vec<IpAddr>,
    /// The network interface that carries them.
    pub interface: String,
}

impl Gateways {
    pub(crate) fn impossible(&self) -> Option<Fault> {
        let (shared, floating) = (self.address.parse::<IpAddr>().ok(), &self.s3_addresses);
        let is_taken =
            |(at, it): (usize, &IpAddr)| self.hosts.contains(it) || floating[..at].contains(it) || shared == Some(*it);
        Some(match shared {
            _ if self.address.is_empty() && floating.is_empty() && self.interface.is_empty() => return None,
            None if floating.is_empty() || !self.address.is_empty() => {
                ("address", "this is not an IP address", "write it as in \"10.0.0.100\"")
            }
            Some(address) if self.hosts.contains(&address) => {
                ("address", "a gateway has it", "choose an unused address")
            }
            _ if !floating.is_empty() && floating.len() != self.hosts.len() => {
                ("s3_addresses", "it is not as long as hosts", "give one address for each gateway")
            }
            // Each takes one of VRRP's 255 ids and priorities.
            _ if floating.len() > 250 => ("s3_addresses", "it is too long", "give at most 250"),
            _ if floating.iter().enumerate().any(is_taken) => {
                ("s3_addresses", "one of them has another use", "choose unused addresses")
            }
            _ if !has_only(&self.interface, "._-") => ("interface", "it names no interface", "write it as in \"eth0\""),
            _ => return None,
        })
    }
}

/// A protocol of a share.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// NFS 4.1 and 4.2.
    #[serde(alias = "NFS")]
    Nfs,
    /// Also NFS 3, without locks.
    #[serde(alias = "NFS3")]
    Nfs3,
    /// SMB 2 and 3.
    #[serde(alias = "SMB")]
    Smb,
}

/// One `[[share]]` entry: a directory of the site's filesystem that gateways serve over NFS or SMB.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Share {
    /// Its name in SMB. The file handles of NFS depend on it.
    pub name: String,
    /// The directory, from the filesystem's root.
    pub path: String,
    /// How it is served.
    pub protocols: Vec<Protocol>,
    /// Who may connect: networks, host names, `*.DOMAIN` or `*`.
    pub clients: Vec<String>,
    /// Whether changes are refused.
    pub read_only: bool,
    /// Whether root becomes nobody over NFS, and is refused over SMB.
    pub root_squash: bool,
    /// How NFS identifies users: `sys`, `krb5`, `krb5i` or `krb5p`.
    pub security: String,
    /// The mode of files that SMB clients create, in octal; empty for Samba's default.
    pub file_mode: String,
    /// The same for directories.
    pub directory_mode: String,
}

impl Default for Share {
    fn default() -> Self {
        Self {
            name: String::new(),
            path: String::new(),
            protocols: vec![Protocol::Nfs],
            clients: Vec::new(),
            read_only: false,
            root_squash: true,
            security: "sys".into(),
            file_mode: String::new(),
            directory_mode: String::new(),
        }
    }
}

impl Share {
    /// Whether it is served over any version of NFS.
    pub fn has_nfs(&self) -> bool {
        self.protocols.iter().any(|protocol| *protocol != Protocol::Smb)
    }

    /// Whether it is served over SMB.
    pub fn has_smb(&self) -> bool {
        self.protocols.contains(&Protocol::Smb)
    }

    /// `path` without slashes at its ends.
    pub(crate) fn directory(&self) -> &str {
        self.path.trim_matches('/')
    }

    /// `earlier` are the entries in front of it.
    pub(crate) fn impossible(&self, earlier: &[Self]) -> Option<Fault> {
        let is_named = |name: &str| name.eq_ignore_ascii_case(&self.name);
        // Each has a meaning in /etc/exports or in smb.conf.
        let is_special = |it: char| it.is_control() || "\"\\%#;".contains(it);
        for (key, mode) in [("file_mode", &self.file_mode), ("directory_mode", &self.directory_mode)] {
            if mode.is_empty() {
                continue;
            } else if !has_only(mode, "") || !u16::from_str_radix(mode, 8).is_ok_and(|bits| bits <= 0o777) {
                return Some((key, "this is not an octal mode up to 777", "write it as in \"660\""));
            } else if !self.has_smb() {
                return Some((key, "NFS clients choose their own modes", "give the directory a default ACL instead"));
            }
        }
        Some(match self.directory() {
            _ if !has_only(&self.name, "_-") || self.name.len() > 64 => {
                ("name", "a share needs a plain name", "use up to 64 letters, digits, '-' and '_'")
            }
            _ if ["global", "homes", "printers"].into_iter().any(is_named) => {
                ("name", "Samba reserves this name", "choose another")
            }
            _ if earlier.iter().any(|other| is_named(&other.name)) => ("name", "two shares have it", "rename one"),
            dir if !self.path.starts_with('/') || !is_plain_path(dir) => {
                ("path", "this is not a path from the filesystem's root", "write it as in \"/projects\"")
            }
            dir if dir.contains(is_special) || dir.ends_with(' ') || dir.contains("  ") => {
                ("path", "nfsd and Samba would misread it", "use one without quotes, \\, %, #, ; and surplus blanks")
            }
            dir if self.has_nfs() && earlier.iter().any(|other| other.has_nfs() && other.directory() == dir) => {
                ("path", "NFS can export a directory only once", "merge the two shares")
            }
            _ if self.protocols.is_empty() => ("protocols", "it is empty", "write \"nfs\", \"nfs3\" or \"smb\""),
            _ if self.clients.is_empty() || !self.clients.iter().all(|it| is_client(it)) => {
                ("clients", "this is not a list of clients", "write it as in [\"10.0.0.0/24\", \"*.example.org\"]")
            }
            _ if !["sys", "krb5", "krb5i", "krb5p"].contains(&self.security.as_str()) => {
                ("security", "it is not known", "write \"sys\", \"krb5\", \"krb5i\" or \"krb5p\"")
            }
            _ if self.security != "sys" && !self.has_nfs() => ("security", "it applies only to NFS", "remove it"),
            _ => return None,
        })
    }
}
