//! The flags that describe an object store.

use std::path::{Path, PathBuf};

use forebay_client::ClientError;
use forebay_object::remote::parse_endpoints;
use forebay_wire::store::{Encryption, REQUESTER, Secret, StoreAuth, StoreOption};

use super::credentials::{self, Credentials, Provider};
use super::profiles::Profile;
use crate::operations::{UsageError, invalid};

/// The settings of an object store. A flag that is not given leaves its setting as it is.
#[derive(clap::Args, Debug)]
pub struct StoreFlags {
    /// The store's URL, such as https://s3.example.org; repeat it for several gateways [default: the cloud's own].
    #[arg(long, value_name = "URL[,weight=N]")]
    endpoint: Vec<String>,
    /// For s3: the region [default: us-east-1].
    #[arg(long)]
    region: Option<String>,
    /// For az: the storage account.
    #[arg(long)]
    account: Option<String>,
    /// File with the credentials, readable by its owner only: AWS format, Azure account key or SAS, or Google JSON key.
    #[arg(long, value_name = "FILE")]
    credentials: Option<PathBuf>,
    /// The profile to take from the credentials file [default: "default", or the only one].
    #[arg(long, requires = "credentials")]
    profile: Option<String>,
    /// Have each storage host fetch and renew credentials itself.
    #[arg(long)]
    provider: Option<Provider>,
    /// The URL of the provider's service [default: the cloud's own].
    #[arg(long, value_name = "URL", requires = "provider", required_if_eq("provider", "container"))]
    provider_endpoint: Option<String>,
    /// Send requests without credentials, as for a public bucket.
    #[arg(long, conflicts_with_all = ["credentials", "provider"])]
    anonymous: bool,
    /// PEM file with the certificates of a private CA, or "none".
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// For s3: where requests name the bucket [default: path].
    #[arg(long)]
    addressing: Option<Addressing>,
    /// For s3: the server-side encryption to request [default: none].
    #[arg(long)]
    sse: Option<Sse>,
    /// For s3: encrypt with this KMS key; implies --sse kms.
    #[arg(long, value_name = "ID")]
    sse_kms_key: Option<String>,
    /// For s3: encrypt with the key in this file (SSE-C), 32 bytes in base64. It cannot be changed later.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["sse", "sse_kms_key"])]
    sse_customer_key: Option<PathBuf>,
    /// For s3: the checksum header of uploads, which Object Lock requires [default: none].
    #[arg(long)]
    checksum: Option<Checksum>,
    /// For s3: accept the charges of a Requester Pays bucket; =false ends that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    requester_pays: Option<bool>,
    /// Do not try the store first.
    #[arg(long)]
    pub(crate) no_check: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Addressing {
    /// https://HOST/BUCKET/KEY
    Path,
    /// https://BUCKET.HOST/KEY
    #[value(alias = "virtual")]
    VirtualHost,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Sse {
    /// The bucket's default applies.
    None,
    /// Keys that the store manages.
    #[value(alias = "AES256")]
    S3,
    /// A key in the store's key management service.
    #[value(alias = "aws:kms")]
    Kms,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Checksum {
    None,
    Sha256,
}

fn read_option(flag: &str, path: &Path, is_secret: bool) -> anyhow::Result<String> {
    credentials::read_text(path, is_secret).map_err(|reason| invalid(format!("{flag} {} {reason}", path.display())))
}

impl StoreFlags {
    /// Returns the settings that the flags give for the tier at `url`. For a new tier, the region and endpoint of the
    /// credentials file stand in for missing flags; an update of credentials never moves a tier.
    pub fn options(&self, url: &str, is_new: bool) -> anyhow::Result<Vec<StoreOption>> {
        let mut options = Vec::new();
        let (mut region, mut endpoints, mut account) = (None, None, None);
        if let Some(file) = self.read_credentials()? {
            options.push(StoreOption::Auth(file.auth));
            account = file.account.filter(|_| url.starts_with("az:"));
            if is_new {
                (region, endpoints) = (file.region.filter(|_| url.starts_with("s3:")), file.endpoint);
            }
        }
        if !self.endpoint.is_empty() {
            endpoints = Some(self.endpoint.join(","));
        }
        if let Some(text) = endpoints {
            options.push(StoreOption::Endpoints(parse_endpoints(&text).map_err(ClientError::Tier)?));
        }
        options.extend(self.region.clone().or(region).map(|region| StoreOption::Region(region.trim().to_owned())));
        options.extend(self.account.clone().or(account).map(StoreOption::Account));
        if let Some(pays) = self.requester_pays {
            if !url.starts_with("s3:") {
                return Err(invalid("--requester-pays is for s3:// only".to_owned()));
            }
            options.push(StoreOption::Account(if pays { REQUESTER.to_owned() } else { String::new() }));
        }
        options.extend(self.certificates()?.map(StoreOption::CaPem));
        options.extend(self.addressing.map(|style| StoreOption::VirtualHost(style == Addressing::VirtualHost)));
        options.extend(self.encryption()?.map(StoreOption::Encryption));
        options.extend(self.checksum.map(|checksum| StoreOption::Checksum(checksum == Checksum::Sha256)));
        Ok(options)
    }

    fn read_credentials(&self) -> anyhow::Result<Option<Credentials>> {
        let endpoint = self.provider_endpoint.as_deref().unwrap_or_default();
        if self.provider == Some(Provider::Process) && !endpoint.is_empty() {
            return Err(invalid("--provider process has no --provider-endpoint".to_owned()));
        }
        if let Some(path) = &self.credentials {
            let provider = self.provider.map(|provider| (provider, endpoint));
            let text = credentials::read_text(path, true);
            let parsed = text.and_then(|text| credentials::parse(&text, self.profile.as_deref(), provider));
            return Ok(Some(
                parsed.map_err(|reason| UsageError::Credentials { file: path.display().to_string(), reason })?,
            ));
        }
        let auth = match self.provider {
            Some(provider) => credentials::provided(&Profile::default(), provider, endpoint)
                .map_err(|reason| invalid(format!("this provider needs a --credentials file: the command {reason}")))?,
            None if self.anonymous => StoreAuth::Anonymous,
            None => return Ok(None),
        };
        Ok(Some(Credentials { auth, ..Credentials::default() }))
    }

    fn certificates(&self) -> anyhow::Result<Option<String>> {
        let Some(path) = &self.ca_file else { return Ok(None) };
        if path == Path::new("none") {
            return Ok(Some(String::new()));
        }
        let text = read_option("--ca-file", path, false)?;
        if !text.contains("-----BEGIN CERTIFICATE-----") {
            let remedy = "convert it with 'openssl x509 -inform der'";
            return Err(invalid(format!("--ca-file {} has no certificate in PEM format: {remedy}", path.display())));
        }
        Ok(Some(text))
    }

    fn encryption(&self) -> anyhow::Result<Option<Encryption>> {
        if let Some(path) = &self.sse_customer_key {
            let key = read_option("--sse-customer-key", path, true)?;
            return Ok(Some(Encryption::CustomerKey(Secret(key.trim().to_owned()))));
        }
        Ok(match (self.sse, self.sse_kms_key.clone()) {
            (None, None) => None,
            (Some(Sse::Kms) | None, key_id) => Some(Encryption::Kms { key_id: key_id.unwrap_or_default() }),
            (_, Some(_)) => return Err(invalid("--sse-kms-key needs --sse kms".to_owned())),
            (Some(Sse::S3), None) => Some(Encryption::StoreKey),
            (Some(Sse::None), None) => Some(Encryption::BucketDefault),
        })
    }

    /// Opens a store from this machine. A directory needs none of the flags.
    pub fn open(&self, url: &str) -> anyhow::Result<forebay_object::Tier> {
        self.open_with(url, Vec::new())
    }

    /// [`Self::open`] for an attached tier, whose endpoint and region stand in for missing flags.
    pub fn open_attached(&self, tier: &forebay_wire::map::TierEntry) -> anyhow::Result<forebay_object::Tier> {
        let mut defaults = Vec::from_iter((!tier.region.is_empty()).then(|| StoreOption::Region(tier.region.clone())));
        if !tier.endpoint.is_empty() {
            defaults.push(StoreOption::Endpoints(parse_endpoints(&tier.endpoint).map_err(ClientError::Tier)?));
        }
        self.open_with(&tier.url, defaults)
    }

    fn open_with(&self, url: &str, mut options: Vec<StoreOption>) -> anyhow::Result<forebay_object::Tier> {
        if !url.starts_with("file:") {
            options.extend(self.options(url, true)?);
        }
        let settings = forebay_wire::store::StoreSettings::default().with(options);
        Ok(forebay_object::Tier::open_with(url, &settings, None).map_err(forebay_client::ClientError::Tier)?)
    }
}
