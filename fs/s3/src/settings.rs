//! The gateway's flags, and the settings that they make together with `site.toml`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail};
use forebay_net::ClusterKey;
use forebay_net::https::Certificate;
use forebay_site_config::SiteConfig;

/// Serve directories of Forebay filesystems as S3 buckets.
///
/// What no flag gives comes from [s3] and [storage] in site.toml. 'forebay s3' manages the buckets and the keys.
#[derive(clap::Parser)]
#[command(name = "forebay-s3", version = forebay_program::version(), max_term_width = 100)]
pub struct Arguments {
    /// Where to listen, as in 0.0.0.0:7480.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// PEM file with the certificate chain [default: /etc/forebay/s3.crt].
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// PEM file with the certificate's key [default: /etc/forebay/s3.key].
    #[arg(long, value_name = "FILE")]
    private_key: Option<PathBuf>,
    /// Serve without TLS. Requests are still signed, but anybody on the network can read the data.
    #[arg(long, conflicts_with_all = ["certificate", "private_key"])]
    plain_http: bool,
    /// Also accept a bucket's name in front of this domain, as in data.s3.example.org.
    #[arg(long, value_name = "DOMAIN")]
    domain: Option<String>,
    /// Let users create buckets, as directories in this one. Every directory there is a bucket.
    #[arg(long, value_name = "FS/DIR")]
    new_buckets: Option<String>,
    /// The permission bits that new files and directories lack, in octal [default: 022].
    #[arg(long, value_name = "BITS")]
    umask: Option<String>,
    /// Log a line for each request.
    #[arg(long)]
    access_log: bool,
    /// Where to serve Prometheus metrics.
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Comma-separated addresses of storage hosts; one that responds is enough.
    #[arg(long, value_delimiter = ',', value_name = "HOST[:PORT],...")]
    hosts: Vec<String>,
    /// File with a credential of the role gateway, or with the cluster key.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Path of site.toml [env: FOREBAY_SITE] [default: /etc/forebay/site.toml].
    #[arg(long, value_name = "FILE")]
    site: Option<PathBuf>,
}

/// What a gateway runs with.
pub struct Settings {
    pub listen: SocketAddr,
    /// `None` for plain HTTP.
    pub tls: Option<Arc<Certificate>>,
    pub domain: Option<String>,
    /// A filesystem, and a directory of it without a slash at either end.
    pub new_buckets: Option<(String, String)>,
    pub umask: u16,
    pub access_log: bool,
    pub metrics: Option<SocketAddr>,
    pub hosts: Vec<String>,
    pub key: ClusterKey,
}

impl Settings {
    pub fn of(given: Arguments) -> anyhow::Result<Self> {
        let path = given.site.clone().unwrap_or_else(SiteConfig::default_path);
        let site = (given.site.is_some() || path.exists()).then(|| SiteConfig::load(&path)).transpose()?;
        let mut s3 = site.as_ref().map(|site| site.s3.clone()).unwrap_or_default();
        s3.plain_http =
            given.plain_http || (s3.plain_http && given.certificate.is_none() && given.private_key.is_none());
        s3.listen = given.listen.map_or(s3.listen, |address| address.to_string());
        s3.certificate = given.certificate.unwrap_or(s3.certificate);
        s3.private_key = given.private_key.unwrap_or(s3.private_key);
        s3.domain = given.domain.unwrap_or(s3.domain);
        s3.new_buckets = given.new_buckets.unwrap_or(s3.new_buckets);
        s3.umask = given.umask.unwrap_or(s3.umask);
        if let Some((key, what, remedy)) = s3.impossible() {
            bail!("--{}: {what}; {remedy}", key.replace('_', "-"));
        }
        let listen = s3.address().context("there is no address to listen on: give --listen, or set [s3] listen")?;
        let certificate = (s3.certificate.as_path(), "--certificate or [s3] certificate");
        let private_key = (s3.private_key.as_path(), "--private-key or [s3] private_key");
        let tls = (!s3.plain_http).then(|| Certificate::load(certificate, private_key)).transpose()?;
        let hosts = match &site {
            Some(site) if given.hosts.is_empty() => site.storage.hosts.iter().map(ToString::to_string).collect(),
            None if given.hosts.is_empty() => bail!("there is no {}: give --hosts or --site", path.display()),
            _ => given.hosts.iter().map(|text| host(text)).collect::<anyhow::Result<_>>()?,
        };
        let key_file = given.key.or_else(|| site.as_ref().map(|site| site.storage.key_file.clone()));
        Ok(Self {
            listen,
            tls,
            domain: Some(s3.domain.to_ascii_lowercase()).filter(|domain| !domain.is_empty()),
            new_buckets: s3.place_of_new_buckets().map(|(fs, dir)| (fs.to_owned(), dir.to_owned())),
            umask: s3.umask_bits().unwrap_or_default(),
            access_log: given.access_log || s3.access_log,
            metrics: given.metrics.or_else(|| site.and_then(|site| site.metrics.at(s3.metrics_port))),
            hosts,
            key: ClusterKey::watch(&key_file.unwrap_or_else(|| "/etc/forebay/cluster.key".into()))?,
        })
    }
}

fn host(text: &str) -> anyhow::Result<String> {
    let invalid = || format!("--hosts: '{text}' is not an address: write HOST or HOST:PORT");
    forebay_net::host_address(text.trim()).with_context(invalid)
}
