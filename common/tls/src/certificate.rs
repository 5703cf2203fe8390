//! The fields of an X.509 certificate that error messages and authorization need.

use crate::error::{Error, list};
use rustls::pki_types::{CertificateDer, ServerName};
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate, X509Version};

/// The common name of a secret's CA is this, followed by the secret's id.
pub const SECRET_AUTHORITY_PREFIX: &str = "kvnode secret ";

/// The id of the secret whose CA has this distinguished name.
pub(crate) fn secret_id(authority: &str) -> Option<&str> {
    let id = authority.strip_prefix("CN=")?.strip_prefix(SECRET_AUTHORITY_PREFIX)?;
    id.bytes().all(|b| b.is_ascii_hexdigit()).then_some(id)
}

/// Whether a certificate can be issued for this IP address, host name or wildcard.
pub fn is_host_name(name: &str) -> bool {
    ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok()
}

/// The parsed fields of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its common name and subject alternative names, without duplicates.
    pub names: Vec<String>,
    /// Whether its extended key usage allows server authentication, which identifies its owner as a node.
    pub is_node: bool,
    /// Whether its extended key usage allows client authentication.
    pub is_client: bool,
    /// Whether it is a CA's own certificate.
    pub is_ca: bool,
    /// Whether it has X.509 version 3.
    pub is_version_3: bool,
    /// Its distinguished name.
    pub subject: String,
    /// The distinguished name of its issuer.
    pub issuer: String,
    /// The start of its validity, in Unix seconds.
    pub not_before: i64,
    /// The end of its validity, in Unix seconds.
    pub not_after: i64,
}

impl Certificate {
    /// Parses a DER certificate.
    pub fn read(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
        let (_, parsed) = X509Certificate::from_der(der).map_err(|e| Error::Malformed(e.to_string()))?;
        let mut names: Vec<String> = Vec::new();
        let common = parsed.subject().iter_common_name().filter_map(|n| n.as_str().ok());
        let alternative = parsed.subject_alternative_name().ok().flatten();
        let alternative = alternative.iter().flat_map(|a| &a.value.general_names).filter_map(text);
        for name in common.map(str::to_owned).chain(alternative) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let usage = parsed.extended_key_usage().ok().flatten();
        Ok(Certificate {
            names,
            is_node: usage.as_ref().is_none_or(|u| u.value.server_auth),
            is_client: usage.is_none_or(|u| u.value.client_auth),
            is_ca: parsed.is_ca(),
            is_version_3: parsed.version() == X509Version::V3,
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
        })
    }

    /// Why no verifier accepts it from a node or a client, regardless of its issuer.
    pub(crate) fn defect(&self, description: &str) -> Option<Error> {
        let (why, fix) = if !self.is_version_3 {
            (
                "is not an X.509 version 3 certificate",
                "issue it with extensions ('openssl x509 -req -extfile ...'), or with 'kvnode certs'",
            )
        } else if self.is_ca {
            (
                "is a CA certificate (CA:TRUE), which cannot identify a node or a client",
                "if 'openssl req -x509' made it, repeat that with '-addext basicConstraints=CA:FALSE'; otherwise pass it as \
                 --ca-file, and issue a separate certificate for --cert-file, as 'kvnode certs' does",
            )
        } else {
            return None;
        };
        Some(Error::Unsupported { description: description.to_owned(), why, fix })
    }

    /// Its names, separated by commas.
    pub fn names_text(&self) -> String {
        list(&self.names)
    }
}

fn text(name: &GeneralName<'_>) -> Option<String> {
    if let GeneralName::DNSName(t) | GeneralName::RFC822Name(t) | GeneralName::URI(t) = name {
        return Some((*t).to_owned());
    }
    let GeneralName::IPAddress(bytes) = name else { return None };
    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
}

/// The wall-clock time in Unix seconds, against which certificates are validated.
#[allow(clippy::disallowed_methods, reason = "certificate validity is defined by the wall clock")]
pub fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::date;
    use rcgen::{CertificateParams, DnType, KeyPair};

    #[test]
    fn a_certificate_is_read_with_each_name_once() {
        let names = ["node1", "10.2.1.3", "fd00::3"].map(str::to_owned);
        let mut params = CertificateParams::new(names).expect("names");
        params.distinguished_name.push(DnType::CommonName, "node1");
        params.not_after = time::OffsetDateTime::from_unix_timestamp(1_800_000_000).expect("a time");
        let signed = params.self_signed(&KeyPair::generate().expect("a key")).expect("made");
        let read = Certificate::read(signed.der()).expect("one");
        assert_eq!(read.names, ["node1", "10.2.1.3", "fd00::3"]);
        assert_eq!(date(read.not_after), "2027-01-15 08:00 UTC");
    }
}
