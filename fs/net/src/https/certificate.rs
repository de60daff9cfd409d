//! A server's certificate, which follows its files, so that a renewal needs no restart.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chrono::NaiveDateTime;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ServerConfig, crypto};

/// The least time between two reads of the files.
const READ_EVERY: Duration = Duration::from_secs(1);

/// Why a certificate or its key cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CertificateError(String);

/// A certificate chain and its key in PEM files. While the files are unusable, the last good pair is served.
#[derive(Debug)]
pub struct Certificate {
    /// The chain's and the key's path, each with the setting that names it.
    files: [(PathBuf, &'static str); 2],
    loaded: Mutex<Loaded>,
}

#[derive(Debug)]
struct Loaded {
    key: Arc<CertifiedKey>,
    read_at: Instant,
    problem: Option<CertificateError>,
}

fn read([certificate, key]: &[(PathBuf, &str); 2]) -> Result<CertifiedKey, CertificateError> {
    let read = |(path, setting): &(PathBuf, &str)| match forebay_program::input::read_text(path, 1) {
        Ok(text) => Ok(text.into_bytes()),
        Err(error) => Err(CertificateError(format!("cannot read {}, which is {setting}: {error}", path.display()))),
    };
    let (certificate_path, key_path) = (certificate.0.display(), key.0.display());
    let chain = CertificateDer::pem_slice_iter(&read(certificate)?).collect::<Result<Vec<_>, _>>();
    let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or_else(|| {
        CertificateError(format!("{certificate_path} has no certificate in PEM format: convert it with 'openssl x509'"))
    })?;
    let private = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|_| {
        let remedy = "convert it with 'openssl pkey'";
        CertificateError(format!("{key_path} has no unencrypted private key in PEM format: {remedy}"))
    })?;
    CertifiedKey::from_der(chain, private, &crypto::aws_lc_rs::default_provider())
        .map_err(|error| CertificateError(format!("{key_path} is not a usable key for {certificate_path}: {error}")))
}

impl Certificate {
    /// Loads the files. Each path comes with the setting that names it.
    pub fn load(chain: (&Path, &'static str), key: (&Path, &'static str)) -> Result<Arc<Self>, CertificateError> {
        let files = [chain, key].map(|(path, setting)| (path.to_owned(), setting));
        let loaded = Loaded { key: Arc::new(read(&files)?), read_at: Instant::now(), problem: None };
        Ok(Arc::new(Self { files, loaded: Mutex::new(loaded) }))
    }

    /// Accepts each connection with the certificate that is current then.
    pub fn acceptor(self: &Arc<Self>) -> TlsAcceptor {
        let builder = ServerConfig::builder_with_provider(Arc::new(crypto::aws_lc_rs::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("the default provider supports them");
        TlsAcceptor::from(Arc::new(builder.with_no_client_auth().with_cert_resolver(self.clone())))
    }

    /// When the certificate that is served expires, in seconds since 1970.
    pub fn end_s(&self) -> Option<i64> {
        end_of(self.current().key.cert.first()?)
    }

    fn current(&self) -> MutexGuard<'_, Loaded> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.read_at.elapsed() < READ_EVERY {
            return loaded;
        }
        match read(&self.files) {
            Ok(key) if key.cert == loaded.key.cert => loaded.problem = None,
            Ok(key) => {
                tracing::info!("serving the new certificate in {}", self.files[0].0.display());
                (loaded.key, loaded.problem) = (Arc::new(key), None);
            }
            Err(error) if loaded.problem.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::warn!("the previous certificate stays in use: {error}");
                loaded.problem = Some(error);
            }
        }
        loaded.read_at = Instant::now();
        loaded
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current().key.clone())
    }
}

/// Removes the first element of some DER, and returns its tag and its content.
fn take<'a>(der: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&[tag, first], rest) = der.split_first_chunk()?;
    let (digits, rest) = rest.split_at_checked(if first < 0x80 { 0 } else { usize::from(first & 0x7f) })?;
    let long = digits.iter().try_fold(0_usize, |len, digit| len.checked_mul(256)?.checked_add(usize::from(*digit)))?;
    let (content, rest) = rest.split_at_checked(if first < 0x80 { usize::from(first) } else { long })?;
    *der = rest;
    Some((tag, content))
}

/// The `notAfter` of a certificate (RFC 5280, section 4.1). The TLS library does not expose it.
fn end_of(mut der: &[u8]) -> Option<i64> {
    const VERSION: u8 = 0xa0;
    const UTC_TIME: u8 = 0x17;
    let mut fields = take(&mut take(&mut der)?.1)?.1;
    // The serial number, the algorithm and the issuer come before the validity.
    let mut validity = std::iter::from_fn(|| take(&mut fields)).filter(|(tag, _)| *tag != VERSION).nth(3)?.1;
    let (tag, time) = std::iter::from_fn(|| take(&mut validity)).nth(1)?;
    let time = std::str::from_utf8(time).ok()?;
    let century = if tag != UTC_TIME {
        ""
    } else if time < "50" {
        "20"
    } else {
        "19"
    };
    Some(NaiveDateTime::parse_from_str(&format!("{century}{time}"), "%Y%m%d%H%M%SZ").ok()?.and_utc().timestamp())
}
