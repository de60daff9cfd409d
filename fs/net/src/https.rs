//! What the HTTPS servers share: loading a certificate, and limiting connections.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, crypto};

/// Why a certificate or its key cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CertificateError(String);

/// Loads a certificate chain and its key from PEM files. Each path comes with the setting that names it.
pub fn acceptor(certificate: (&Path, &str), key: (&Path, &str)) -> Result<TlsAcceptor, CertificateError> {
    let read = |(path, setting): (&Path, &str)| match forebay_program::input::read_limited(path, 1) {
        Ok(bytes) => Ok(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes).to_vec()),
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
    let config = ServerConfig::builder_with_provider(Arc::new(crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private))
        .map_err(|error| CertificateError(format!("{key_path} is not a usable key for {certificate_path}: {error}")))?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// The open connections of each address.
#[derive(Clone)]
pub struct Connections {
    open: Arc<Mutex<HashMap<IpAddr, usize>>>,
    total: usize,
    per_address: usize,
}

/// One counted connection.
pub struct Slot(Connections, IpAddr);

impl Connections {
    /// Admits this many connections, and this many of them from one address.
    #[must_use]
    pub fn new(total: usize, per_address: usize) -> Self {
        Self { open: Arc::default(), total, per_address }
    }

    /// Counts a connection until the result is dropped. Returns `None` if it is over a limit.
    pub fn admit(&self, address: IpAddr) -> Option<Slot> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = open.get(&address).is_some_and(|count| *count >= self.per_address);
        if is_full || open.values().sum::<usize>() >= self.total {
            return None;
        }
        *open.entry(address).or_default() += 1;
        Some(Slot(self.clone(), address))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.0.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count @ 2..) = open.remove(&self.1) {
            open.insert(self.1, count - 1);
        }
    }
}

#[cfg(test)]
#[path = "https_tests.rs"]
mod tests;
