//! Peer authentication: any holder of a server certificate from a trusted CA is a node. A client certificate
//! is not sufficient.
//!
//! Host names are not verified. Nodes come and go at any address and each may access any key, so what matters
//! is that the peer is a node, not which address it has.

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DistinguishedName, RootCertStore};
use std::sync::Arc;

/// Checks the certificate of a node, on either side of a connection.
#[derive(Debug)]
pub(crate) struct NodeVerifier {
    roots: Arc<RootCertStore>,
    pub(crate) subjects: Vec<DistinguishedName>,
    provider: Arc<CryptoProvider>,
}

impl NodeVerifier {
    pub(crate) fn new(roots: &Arc<RootCertStore>, provider: Arc<CryptoProvider>) -> NodeVerifier {
        NodeVerifier { roots: Arc::clone(roots), subjects: roots.subjects(), provider }
    }

    pub(crate) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)
    }
}
