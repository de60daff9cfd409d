//! How storage hosts reach the object store behind a cold tier, and the trial of those settings.
//!
//! [`StoreSettings`] holds secrets. The cluster group stores it outside the map and gives it to hosts only, so an
//! administrator changes it with a list of [`StoreOption`]s instead of reading and rewriting it.

use forebay_types::TierId;
use serde::{Deserialize, Serialize};

use crate::cluster::TierCredentials;

/// The URL schemes of object stores.
pub const SCHEMES: [&str; 3] = ["s3://", "az://", "gs://"];

/// The [`StoreSettings::account`] of a Requester Pays bucket. Hosts before version 22 refuse it.
pub const REQUESTER: &str = "requester";

/// Text that `Debug` hides.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(hidden)")
    }
}

/// The settings of an object store. A directory tier has the default.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct StoreSettings {
    /// Gateways that serve the same objects; empty for the cloud provider's own.
    pub endpoints: Vec<Endpoint>,
    /// The S3 region; empty for `us-east-1`.
    pub region: String,
    /// The account that is charged: Azure's storage account. For S3 it is [`REQUESTER`], or empty for the bucket's owner.
    pub account: String,
    /// How requests are authorized.
    pub auth: StoreAuth,
    /// PEM certificates that are trusted in addition to the system's.
    pub ca_pem: String,
    /// Whether the S3 bucket is part of the host name instead of the path.
    pub virtual_host: bool,
    /// The S3 server-side encryption to request.
    pub encryption: Encryption,
    /// Whether S3 uploads carry a SHA-256 checksum header, which Object Lock requires.
    pub checksum: bool,
}

/// One gateway of a store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Endpoint {
    pub url: String,
    /// Its share of the requests, relative to the others.
    pub weight: u16,
}

/// How requests to a store are authorized. Only the variants from [`Self::Instance`] on fetch credentials elsewhere.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum StoreAuth {
    /// Requests are not signed.
    #[default]
    Anonymous,
    /// An S3 key pair.
    Keys {
        /// Access key id.
        access_key: Secret,
        /// Secret access key.
        secret_key: Secret,
        /// Session token; empty for a permanent key.
        session_token: Secret,
    },
    /// The key of an Azure storage account, in base64.
    AzureKey(Secret),
    /// An Azure shared access signature, as a query string.
    AzureSas(Secret),
    /// The JSON key file of a Google service account.
    ServiceAccount(Secret),
    /// The identity of each host's virtual machine, from the cloud's metadata service.
    Instance {
        /// The service's URL; empty for the cloud's own.
        endpoint: String,
    },
    /// An AWS container credentials service.
    Container {
        /// The service's full URL.
        endpoint: String,
        /// File on each host with the authorization token; empty for none.
        token_file: String,
    },
    /// An S3 role, assumed with an OpenID Connect token.
    WebIdentity {
        /// The URL of the STS service; empty for Amazon's in the region.
        endpoint: String,
        role_arn: String,
        /// File on each host with the token.
        token_file: String,
    },
    /// A program on each host that prints S3 credentials, like `credential_process`.
    Process {
        /// The program and its arguments.
        command: Vec<Secret>,
    },
}

/// S3 server-side encryption.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub enum Encryption {
    /// No header: the bucket's default applies.
    #[default]
    BucketDefault,
    /// SSE-S3.
    StoreKey,
    /// SSE-KMS.
    Kms {
        /// The key; empty for the account's default.
        key_id: String,
    },
    /// SSE-C, with this key in base64.
    CustomerKey(Secret),
}

/// A new value for one field of [`StoreSettings`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum StoreOption {
    /// Sets [`StoreSettings::endpoints`].
    Endpoints(Vec<Endpoint>),
    /// Sets [`StoreSettings::region`].
    Region(String),
    /// Sets [`StoreSettings::account`].
    Account(String),
    /// Sets [`StoreSettings::auth`].
    Auth(StoreAuth),
    /// Sets [`StoreSettings::ca_pem`].
    CaPem(String),
    /// Sets [`StoreSettings::virtual_host`].
    VirtualHost(bool),
    /// Sets [`StoreSettings::encryption`].
    Encryption(Encryption),
    /// Sets [`StoreSettings::checksum`].
    Checksum(bool),
}

impl StoreSettings {
    /// Returns the settings of a tier that has at most one endpoint and one key pair, as all had in release 0.1.0.
    pub fn basic(endpoint: &str, region: &str, credentials: &TierCredentials) -> Self {
        let endpoints = Vec::from_iter((!endpoint.is_empty()).then(|| Endpoint { url: endpoint.into(), weight: 1 }));
        let auth = match credentials.access_key.is_empty() {
            true => StoreAuth::Anonymous,
            false => StoreAuth::Keys {
                access_key: Secret(credentials.access_key.clone()),
                secret_key: Secret(credentials.secret_key.clone()),
                session_token: Secret::default(),
            },
        };
        Self { endpoints, region: region.into(), auth, ..Self::default() }
    }

    /// For S3: whether requests accept the charges of a Requester Pays bucket.
    pub fn requester_pays(&self) -> bool {
        self.account == REQUESTER
    }

    /// Returns the settings with `options` applied in order.
    #[must_use]
    pub fn with(mut self, options: impl IntoIterator<Item = StoreOption>) -> Self {
        for option in options {
            match option {
                StoreOption::Endpoints(endpoints) => self.endpoints = endpoints,
                StoreOption::Region(region) => self.region = region,
                StoreOption::Account(account) => self.account = account,
                StoreOption::Auth(auth) => self.auth = auth,
                StoreOption::CaPem(pem) => self.ca_pem = pem,
                StoreOption::VirtualHost(on) => self.virtual_host = on,
                StoreOption::Encryption(encryption) => self.encryption = encryption,
                StoreOption::Checksum(on) => self.checksum = on,
            }
        }
        self
    }
}

/// A request to a host about a store. The reply is [`crate::tier::TierReply::Tried`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum StoreRequest {
    /// Try settings without storing them.
    Try {
        /// The tier's root.
        url: String,
        /// The attached tier whose settings `options` change; `None` starts from the default.
        tier: Option<TierId>,
        /// The settings to try.
        options: Vec<StoreOption>,
        /// Whether to also write and delete a small object.
        write: bool,
    },
    /// Switch running transfers to a tier's current settings. The report is empty.
    Reload { tier: TierId },
}

/// The result of a trial that found a store usable.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct StoreReport {
    /// Whether each endpoint responds, by URL.
    pub endpoints: Vec<Trial>,
    /// Whether each feature that was tried works, by names such as `list` and `write`.
    pub features: Vec<Trial>,
}

/// The result of trying one endpoint or feature.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Trial {
    /// What was tried.
    pub name: String,
    /// Why it does not work, and the consequence; `None` if it works.
    pub problem: Option<String>,
}
