//! What is wrong with certificates and connections: a stable code, the cause with names and dates, and the fix.

use crate::certificate::{Certificate, date, list, now};
use rustls::{AlertDescription, CertificateError, ExtendedKeyPurpose, PeerMisbehaved};
use std::io;
use std::path::PathBuf;

const TRUST_FIX: &str = "give both sides the same CA certificate with --ca-file (KVNODE_CA_FILE); if the issuer is an intermediate CA, \
    append its certificate to the certificate file";
const SAME_NAME_FIX: &str =
    "if the CA was recreated, reissue all certificates from the new one and distribute it as --ca-file";

/// Why TLS cannot be spoken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("{} cannot be read: {cause}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the operating system or the decoder said.
        cause: String,
    },
    /// A file has something else in it.
    #[error("{} holds no {what} in PEM", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// What it should hold.
        what: &'static str,
    },
    /// One file is of no use without another.
    #[error("there is {given} without {missing}")]
    Incomplete {
        /// What was named.
        given: &'static str,
        /// What was not.
        missing: &'static str,
    },
    /// A certificate that cannot be read.
    #[error("a certificate cannot be read: {0}")]
    Malformed(String),
    /// The key belongs to another certificate.
    #[error(
        "the key in {} is not that of the certificate in {}, which is for {names}",
        key.display(), certificate.display()
    )]
    OtherKey {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The certificate's names.
        names: String,
    },
    /// The key needs a passphrase.
    #[error("the key in {} is encrypted with a passphrase", path.display())]
    EncryptedKey {
        /// The key's file.
        path: PathBuf,
    },
    /// The key is damaged, or of a type that rustls cannot sign with.
    #[error("the key in {} is not a valid RSA (2048 to 4096 bits), P-256, P-384 or Ed25519 key", path.display())]
    UnsupportedKey {
        /// The key's file.
        path: PathBuf,
    },
    /// A certificate that rustls accepts from nobody.
    #[error("{whose} {why}")]
    Unsupported {
        /// Names the certificate.
        whose: String,
        /// What is wrong with it.
        why: &'static str,
        /// How to issue one that works.
        fix: &'static str,
    },
    /// The other side finds a certificate out of date that is valid by the local clock.
    #[error(
        "it rejects {whose} as expired or not yet valid, but that is valid from {} to {}, and the clock here says {}",
        date(*not_before), date(*not_after), date(*now)
    )]
    ClockSkew {
        /// Names the certificate.
        whose: String,
        /// The start of its validity.
        not_before: i64,
        /// The end of its validity.
        not_after: i64,
        /// The local time.
        now: i64,
    },
    /// A certificate was valid.
    #[error("{whose} expired on {}; the clock here says {}", date(*not_after), date(*now))]
    Expired {
        /// Which one.
        whose: String,
        /// Until when.
        not_after: i64,
        /// What the clock says.
        now: i64,
    },
    /// A certificate will be valid.
    #[error("{whose} is valid from {} on; the clock here says {}", date(*not_before), date(*now))]
    NotYetValid {
        /// Which one.
        whose: String,
        /// From when.
        not_before: i64,
        /// What the clock says.
        now: i64,
    },
    /// The certificate is for somebody else.
    #[error("it was asked for as {expected}, and its certificate is for {presented}")]
    OtherName {
        /// The name in the endpoint.
        expected: String,
        /// The names in the certificate.
        presented: String,
    },
    /// The certificate was issued by somebody who is not trusted.
    #[error("{whose} chains to \"{issuer}\", but only \"{trusted}\" is trusted")]
    UnknownAuthority {
        /// Which one.
        whose: String,
        /// Who issued it.
        issuer: String,
        /// The subjects of the trusted CAs.
        trusted: String,
    },
    /// The issuer has the name of a trusted CA, but another key.
    #[error(
        "{whose} was issued by a CA named \"{issuer}\", but the trusted CA of that name has a different key"
    )]
    OtherAuthorityKey {
        /// Names the certificate.
        whose: String,
        /// The name that both CAs have.
        issuer: String,
    },
    /// A client presented a certificate that is not for clients.
    #[error("{whose} lacks the extended key usage clientAuth")]
    NotForClients {
        /// Names the certificate.
        whose: String,
    },
    /// The other side had to present a certificate, and did not.
    #[error("it presented no certificate")]
    NoCertificate,
    /// A certificate that is for clients only.
    #[error("{whose} lacks the extended key usage serverAuth: a client's certificate makes no node")]
    OfClient {
        /// Which one.
        whose: String,
    },
    /// The other side answered with something else than TLS.
    #[error("it does not speak TLS there")]
    NoTls,
    /// The other side takes only TLS.
    #[error("it speaks only TLS there")]
    OnlyTls,
    /// The other side wants a certificate, and none was shown.
    #[error("it wants a certificate, and none was shown")]
    CertificateRequired,
    /// The other side refuses the certificate that it was shown.
    #[error("it refuses {whose}: {why}")]
    Refused {
        /// The certificate that was shown.
        whose: String,
        /// What it said.
        why: String,
        /// What to change.
        fix: &'static str,
    },
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// The stable code.
    pub fn code(&self) -> &'static str {
        match self {
            Error::Expired { .. } => "KV-TLS-001",
            Error::NotYetValid { .. } | Error::ClockSkew { .. } => "KV-TLS-002",
            Error::OtherName { .. } => "KV-TLS-003",
            Error::OtherKey { .. } => "KV-TLS-004",
            Error::UnknownAuthority { .. } | Error::OtherAuthorityKey { .. } => "KV-TLS-005",
            Error::NoTls => "KV-TLS-006",
            Error::OnlyTls => "KV-TLS-007",
            Error::CertificateRequired
            | Error::NoCertificate
            | Error::NotForClients { .. }
            | Error::Refused { .. }
            | Error::OfClient { .. } => "KV-TLS-008",
            Error::Unreadable { .. }
            | Error::Missing { .. }
            | Error::Incomplete { .. }
            | Error::EncryptedKey { .. }
            | Error::UnsupportedKey { .. }
            | Error::Malformed(_) => "KV-TLS-009",
            Error::Unsupported { .. } | Error::Other(_) => "KV-TLS-010",
        }
    }

    /// What to do about it.
    pub fn fix(&self) -> &'static str {
        match self {
            Error::Expired { .. } => {
                "renew it, as with 'kvnode certs', or set the clock right; a node reads its files anew by itself"
            }
            Error::NotYetValid { .. } => "set the clock right, here or where the certificate was made",
            Error::OtherName { .. } => {
                "ask for it by one of these names, or make it a certificate with this one: 'kvnode certs node NAME...'"
            }
            Error::OtherKey { .. } => {
                "name the two files that were made together with --cert-file and --key-file"
            }
            Error::UnknownAuthority { .. } => TRUST_FIX,
            Error::OtherAuthorityKey { .. } => SAME_NAME_FIX,
            Error::ClockSkew { .. } => {
                "correct the clock of one side; if both are right, renew the intermediate CA certificate"
            }
            Error::EncryptedKey { .. } => "decrypt it: 'openssl pkey -in KEY -out NEW'",
            Error::UnsupportedKey { .. } => "generate a key of one of these types, as 'kvnode certs' does",
            Error::NotForClients { .. } => "use a client certificate: 'kvnode certs client NAME' issues one",
            Error::NoCertificate => {
                "give it a certificate of the trusted CA; clients written in Go send none if theirs is from another CA"
            }
            Error::NoTls => "use http:// in the endpoint, or give the server a certificate with --cert-file",
            Error::OnlyTls => {
                "use https:// in the endpoint, and name the authority with --ca-file (KVNODE_CA_FILE)"
            }
            Error::CertificateRequired => {
                "name one with --cert-file and --key-file; 'kvnode certs client NAME' makes it"
            }
            Error::OfClient { .. } => "make one for nodes: 'kvnode certs node NAME...'",
            Error::Refused { fix, .. } | Error::Unsupported { fix, .. } => fix,
            Error::Unreadable { .. } | Error::Missing { .. } | Error::Malformed(_) => {
                "name a readable PEM file; 'kvnode certs' makes them"
            }
            Error::Incomplete { .. } => {
                "name the authority, the certificate and its key: --ca-file, --cert-file, --key-file"
            }
            Error::Other(_) => {
                "see the log of the other side; clients need TLS 1.2 or 1.3, and nodes TLS 1.3"
            }
        }
    }
}

/// What went wrong in a connection, if it had to do with TLS. `own` tells the certificate that was shown to the other
/// side, and `theirs` is what its certificate is called.
pub fn explain(e: &io::Error, own: impl FnOnce() -> Option<Certificate>, theirs: &str) -> Option<Error> {
    let e = e.get_ref()?;
    if let Some(told) = e.downcast_ref::<Error>() {
        return Some(told.clone());
    }
    Some(of_rustls(e.downcast_ref::<rustls::Error>()?, own, theirs))
}

#[allow(clippy::wildcard_enum_match_arm, reason = "an enum of another crate, which may grow")]
pub(crate) fn of_rustls(e: &rustls::Error, own: impl FnOnce() -> Option<Certificate>, theirs: &str) -> Error {
    match e {
        rustls::Error::InvalidCertificate(e) => of_certificate(e, theirs),
        rustls::Error::AlertReceived(alert) => of_alert(*alert, own().as_ref()),
        rustls::Error::InvalidMessage(_) => Error::NoTls,
        rustls::Error::NoCertificatesPresented => Error::NoCertificate,
        rustls::Error::PeerIncompatible(why) => {
            Error::Other(format!("the two sides have no TLS version, cipher suite or key type in common ({why:?})"))
        }
        rustls::Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => Error::Other(
            "its server name (SNI) is not a host name; set one in the client, as with gRPC's grpc.ssl_target_name_override".to_owned(),
        ),
        other => Error::Other(other.to_string()),
    }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "an enum of another crate, which may grow")]
fn of_certificate(e: &CertificateError, theirs: &str) -> Error {
    let seconds = |t: &rustls::pki_types::UnixTime| i64::try_from(t.as_secs()).unwrap_or(i64::MAX);
    let whose = theirs.to_owned();
    match e {
        CertificateError::ExpiredContext { time, not_after } => {
            Error::Expired { whose, not_after: seconds(not_after), now: seconds(time) }
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            Error::NotYetValid { whose, not_before: seconds(not_before), now: seconds(time) }
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<String> = presented.iter().map(|n| bare(n)).collect();
            let presented = match names.is_empty() {
                true => "no host: it has no subjectAltName, and the common name does not count".to_owned(),
                false => list(&names),
            };
            Error::OtherName { expected: expected.to_str().into_owned(), presented }
        }
        CertificateError::InvalidPurposeContext { required: ExtendedKeyPurpose::ClientAuth, .. } => {
            Error::NotForClients { whose }
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            Error::OfClient { whose }
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Error::Unsupported {
            whose,
            why: "is signed with an unsupported algorithm, such as SHA-1 or P-521",
            fix: "sign it with SHA-256 or stronger, by a CA with an RSA, P-256, P-384 or Ed25519 key",
        },
        other => Error::Other(format!("{theirs} cannot be taken: {other}")),
    }
}

/// A name without the type that is told with it, as in `DnsName("node1")`.
fn bare(name: &str) -> String {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(name).trim_matches('"').to_owned()
}

#[allow(clippy::wildcard_enum_match_arm, reason = "an enum of another crate, which may grow")]
fn of_alert(alert: AlertDescription, own: Option<&Certificate>) -> Error {
    let is_of_certificate = [
        AlertDescription::BadCertificate,
        AlertDescription::UnsupportedCertificate,
        AlertDescription::CertificateRevoked,
        AlertDescription::CertificateExpired,
        AlertDescription::CertificateUnknown,
        AlertDescription::UnknownCA,
        AlertDescription::DecryptError,
        AlertDescription::AccessDenied,
    ]
    .contains(&alert);
    if alert == AlertDescription::CertificateRequired {
        return Error::CertificateRequired;
    }
    let Some(own) = own.filter(|_| is_of_certificate) else {
        return Error::Other(format!("the other side ended the handshake: {alert:?}"));
    };
    let whose = format!("this certificate, which is for {},", own.names_text());
    if let Some(defect) = own.defect(&whose) {
        return defect;
    }
    let (not_before, not_after, now) = (own.not_before, own.not_after, now());
    let (why, fix) = match alert {
        AlertDescription::CertificateExpired if now < not_before => {
            return Error::NotYetValid { whose, not_before, now };
        }
        AlertDescription::CertificateExpired if now > not_after => {
            return Error::Expired { whose, not_after, now };
        }
        AlertDescription::CertificateExpired => {
            return Error::ClockSkew { whose, not_before, not_after, now };
        }
        AlertDescription::UnsupportedCertificate if !own.is_client => return Error::NotForClients { whose },
        AlertDescription::UnsupportedCertificate if !own.is_node => return Error::OfClient { whose },
        AlertDescription::UnknownCA => {
            (format!("it does not trust the issuer \"{}\"", own.issuer), TRUST_FIX)
        }
        AlertDescription::DecryptError => (
            format!(
                "the signature does not verify: its CA named \"{}\" has a different key, or the algorithm is unsupported",
                own.issuer
            ),
            SAME_NAME_FIX,
        ),
        _ => (
            format!("the alert {alert:?} does not say why"),
            "see the error of the other side; the usual causes are a host name that is not in the certificate, and an untrusted CA",
        ),
    };
    Error::Refused { whose: whose.trim_end_matches(',').to_owned(), why, fix }
}
