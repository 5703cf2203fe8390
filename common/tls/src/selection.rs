//! Chooses the certificate for a handshake, if a process has several.

use crate::Identity;
use rustls::SignatureScheme;
use rustls::client::{ResolvesClientCert, verify_server_name};
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use x509_parser::prelude::{FromDer, X509Name};

/// A client that trusts a ring's secret offers this through ALPN, besides its real protocol. It is never
/// negotiated. The server name cannot carry this wish, because proxies route by it.
pub(crate) const SECRET_PROTOCOL: &str = "kvnode-secret";

/// The certificates of a node's client port.
#[derive(Debug)]
pub(crate) struct ServerCertificates {
    /// For clients that offer [`SECRET_PROTOCOL`].
    pub(crate) of_secret: Option<Identity>,
    /// For other clients that ask for one of its names.
    pub(crate) public: Option<Identity>,
    pub(crate) default: Identity,
}

fn has_name(identity: &Identity, name: &str) -> bool {
    let certificate = identity.key.end_entity_cert().and_then(ParsedCertificate::try_from).ok();
    certificate
        .zip(ServerName::try_from(name).ok())
        .is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let trusts_secret = hello.alpn().into_iter().flatten().any(|name| name == SECRET_PROTOCOL.as_bytes());
        let public = || {
            self.public
                .as_ref()
                .filter(|public| hello.server_name().is_some_and(|name| has_name(public, name)))
        };
        let chosen = self.of_secret.as_ref().filter(|_| trusts_secret).or_else(public);
        Some(Arc::clone(&chosen.unwrap_or(&self.default).key))
    }
}

/// A client certificate that is presented only to servers which trust its issuer. Another server would end
/// the handshake, although it may need no certificate.
#[derive(Debug)]
pub(crate) struct WhereTrusted(pub(crate) Identity);

impl ResolvesClientCert for WhereTrusted {
    fn resolve(&self, trusted: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let mut names = trusted.iter().filter_map(|der| X509Name::from_der(der).ok());
        names.any(|(_, name)| name.to_string() == self.0.parsed.issuer).then(|| Arc::clone(&self.0.key))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
