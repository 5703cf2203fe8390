//! Loads certificates and keys from PEM files.

use crate::certificate::{Certificate, now};
use crate::pem::{certificate_count, pem_text};
use crate::{Credentials, Error, Identity, SecretCertificates};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::{Path, PathBuf};

/// The PEM files with which a process authenticates itself and verifies others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The trusted CA certificates.
    pub ca: Option<PathBuf>,
    /// This process's certificate, followed by any intermediate CA certificates.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key.
    pub key: Option<PathBuf>,
}

/// The raw contents of the files, which are compared to detect a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl Files {
    /// Whether no file is configured.
    pub fn is_empty(&self) -> bool {
        *self == Files::default()
    }

    /// Reads the current contents of the files.
    pub fn contents(&self) -> Result<Contents, Error> {
        let read = |path: &Option<PathBuf>| match path {
            Some(path) => std::fs::read(path)
                .map_err(|e| Error::Unreadable { path: path.clone(), cause: e.to_string() }),
            None => Ok(Vec::new()),
        };
        Ok(Contents { ca: read(&self.ca)?, certificate: read(&self.certificate)?, key: read(&self.key)? })
    }

    /// Reads and validates the files.
    pub fn load(&self) -> Result<Credentials, Error> {
        if self.ca.is_none() {
            // Without a certificate, it is an `https://` address that has asked for TLS.
            let given = if self.certificate.is_some() { "a certificate" } else { "https://" };
            return Err(Error::Incomplete { given, missing: "a trusted CA certificate" });
        }
        self.load_from(&self.contents()?)
    }

    /// Like [`Files::load`], and adds the certificates that come from a ring's secret or from a client's
    /// credential. If those include a CA, no file is needed.
    pub fn load_with(&self, secret: &SecretCertificates) -> Result<Credentials, Error> {
        if secret.authorities.is_empty() {
            return self.load();
        }
        self.load_from(&self.contents()?)?.with_secret(secret)
    }

    /// Parses and validates contents that were read earlier. Without a CA file, the result trusts nothing.
    pub fn load_from(&self, contents: &Contents) -> Result<Credentials, Error> {
        let authorities = self.ca.as_ref().map(|ca| certificates(ca, &contents.ca)).transpose()?;
        let own = self.identity_from(contents)?;
        if let Some((path, own)) = self.certificate.as_ref().zip(own.as_ref()) {
            check_dates(path, own.certificate())?;
        }
        Credentials::new(authorities.unwrap_or_default(), own)
    }

    /// Parses the certificate and its key, without checking the certificate's dates. `None` if neither is
    /// configured.
    pub fn identity_from(&self, contents: &Contents) -> Result<Option<Identity>, Error> {
        let (certificate, key) = match (&self.certificate, &self.key) {
            (None, None) => return Ok(None),
            (Some(_), None) => return Err(Error::Incomplete { given: "a certificate", missing: "its key" }),
            (None, Some(_)) => return Err(Error::Incomplete { given: "a key", missing: "its certificate" }),
            (Some(certificate), Some(key)) => (certificate, key),
        };
        let chain = certificates(certificate, &contents.certificate)?;
        let first = chain.first().ok_or(Error::Missing { path: certificate.clone(), what: "certificate" })?;
        let parsed = Certificate::read(first)?;
        if !parsed.is_version_3 {
            // `defect` reports the old X.509 version. The error from rustls below would blame the key
            // instead.
            parsed.defect(&format!("the certificate in {}", certificate.display())).map_or(Ok(()), Err)?;
        }
        let key_pem = pem_text(&contents.key);
        if is_encrypted(&key_pem) {
            return Err(Error::EncryptedKey { path: key.clone() });
        }
        let private_key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
            .map_err(|_| Error::Missing { path: key.clone(), what: "private key" })?;
        let names = parsed.names_text();
        Identity::new(chain, private_key, parsed).map(Some).map_err(|e| {
            if matches!(e, rustls::Error::InvalidCertificate(_)) {
                return Error::Unreadable { path: certificate.clone(), cause: e.to_string() };
            }
            if !matches!(e, rustls::Error::InconsistentKeys(_)) {
                return Error::UnsupportedKey { path: key.clone() };
            }
            Error::KeyMismatch { certificate: certificate.clone(), key: key.clone(), names }
        })
    }
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let pem = pem_text(pem);
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let all = all.map_err(|e| Error::Unreadable { path: path.to_owned(), cause: e.to_string() })?;
    // The parser silently skips a certificate whose first line is damaged. This count goes by the last lines.
    if all.len() < certificate_count(&pem) {
        let cause = "a certificate does not start with the line -----BEGIN CERTIFICATE-----".to_owned();
        return Err(Error::Unreadable { path: path.to_owned(), cause });
    }
    if all.is_empty() {
        return Err(Error::Missing { path: path.to_owned(), what: "certificate" });
    }
    Ok(all)
}

/// Whether a PEM key needs a passphrase, in PKCS#8 or in OpenSSL's traditional format.
fn is_encrypted(text: &str) -> bool {
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED")
}

fn check_dates(path: &Path, parsed: &Certificate) -> Result<(), Error> {
    let (now, description) = (now(), format!("the certificate in {}", path.display()));
    if parsed.not_after < now {
        return Err(Error::Expired { description, not_after: parsed.not_after, now });
    }
    if parsed.not_before > now {
        return Err(Error::NotYetValid { description, not_before: parsed.not_before, now });
    }
    Ok(())
}
