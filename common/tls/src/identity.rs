//! A certificate chain with its private key.

use crate::{Certificate, Error};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::sync::Arc;

#[allow(deprecated, reason = "building the other crypto provider needs more than a C compiler")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// What a process presents in a handshake.
#[derive(Clone, Debug)]
pub struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) parsed: Certificate,
}

impl Identity {
    /// Pairs a chain with its private key, and checks that they match. `parsed` is the chain's first
    /// certificate.
    pub(crate) fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        parsed: Certificate,
    ) -> Result<Identity, rustls::Error> {
        Ok(Identity { key: Arc::new(CertifiedKey::from_der(chain, key, &provider())?), parsed })
    }

    /// Pairs a certificate with its private key in PKCS#8, and checks that they match.
    pub fn from_der(certificate: CertificateDer<'static>, key: Vec<u8>) -> Result<Identity, Error> {
        let parsed = Certificate::read(&certificate)?;
        Identity::new(vec![certificate], PrivateKeyDer::Pkcs8(key.into()), parsed)
            .map_err(|e| Error::Malformed(e.to_string()))
    }

    /// The first certificate of the chain.
    pub fn certificate(&self) -> &Certificate {
        &self.parsed
    }
}
