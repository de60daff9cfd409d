//! Raw Ed25519 keys (RFC 7250), in the forms that rustls takes.

use std::io;
use std::sync::{Arc, LazyLock};

use forebay_wire::access::PublicKey;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls13_signature_with_raw_key};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, CommonState, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    ServerConfig, SignatureScheme, version,
};

/// What precedes the 32 bytes of a private key in PKCS #8, and those of a public key in its `SubjectPublicKeyInfo`
/// (RFC 8410).
const PRIVATE_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));

fn key_pair(private_key: &[u8; 32]) -> Arc<CertifiedKey> {
    let encoded = PrivateKeyDer::Pkcs8([PRIVATE_PREFIX, private_key].concat().into());
    let key = PROVIDER.key_provider.load_private_key(encoded).expect("any 32 bytes are an Ed25519 key");
    let public = key.public_key().expect("an Ed25519 key has a public key").to_vec();
    Arc::new(CertifiedKey::new(vec![public.into()], key))
}

fn decode(encoded: &[u8]) -> Option<PublicKey> {
    encoded.strip_prefix(PUBLIC_PREFIX)?.try_into().ok()
}

/// The public half of a private key.
pub(crate) fn public_key(private_key: &[u8; 32]) -> PublicKey {
    decode(&key_pair(private_key).cert[0]).expect("the key is an Ed25519 key")
}

/// The key that the peer has proved.
pub(super) fn of_peer(session: &CommonState) -> Option<PublicKey> {
    decode(session.peer_certificates()?.first()?)
}

/// The settings of a connector that accepts only a host with one of the `trusted` keys, and prefers the `offered`.
pub(super) fn client_config(
    private_key: &[u8; 32],
    trusted: Vec<PublicKey>,
    offered: &[PublicKey],
) -> io::Result<Arc<ClientConfig>> {
    let offered = offered.iter().filter(|key| trusted.contains(key)).map(|key| key.to_vec()).collect();
    let mut config = ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustedHosts(trusted)))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key_pair(private_key))));
    (config.resumption, config.alpn_protocols) = (Resumption::disabled(), offered);
    Ok(Arc::new(config))
}

/// The settings of a host. It must look up the connector's key after the handshake.
pub(crate) fn server_config(private_key: &[u8; 32]) -> io::Result<Arc<ServerConfig>> {
    let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&version::TLS13])
        .map_err(io::Error::other)?
        .with_client_cert_verifier(Arc::new(AnyProvedKey))
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key_pair(private_key))));
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok(Arc::new(config))
}

/// Defines the methods that check that the peer has the private half of the key that it presents.
macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(key.as_ref());
            verify_tls13_signature_with_raw_key(message, &key, signature, &PROVIDER.signature_verification_algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

#[derive(Debug)]
struct TrustedHosts(Vec<PublicKey>);

impl ServerCertVerifier for TrustedHosts {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_trusted = decode(key).is_some_and(|key| self.0.contains(&key));
        if is_trusted { Ok(ServerCertVerified::assertion()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    check_signatures!();
}

#[derive(Debug)]
struct AnyProvedKey;

impl ClientCertVerifier for AnyProvedKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        decode(key).map(|_| ClientCertVerified::assertion()).ok_or(CertificateError::BadEncoding.into())
    }

    check_signatures!();
}
