//! TLS and certificate errors, each with a stable code, a cause with names and dates, and a fix.

use std::path::PathBuf;

pub(crate) const TRUST_FIX: &str = "give both sides the same CA certificate with --ca-file (KVNODE_CA_FILE); if the issuer is an intermediate CA, \
    append its certificate to the certificate file";
pub(crate) const SECRET_FIX: &str = "give nodes and the command line the same --secret-file, whose ids 'kvnode secret list' shows; after a \
    rotation, renew a client's credential with 'kvnode secret credential', or its CA file with 'kvnode secret ca'";
pub(crate) const SAME_NAME_FIX: &str =
    "if the CA was recreated, reissue all certificates from the new one and distribute it as --ca-file";

/// Why TLS could not be configured, or a handshake failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("{} cannot be read: {cause}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error from the operating system or the decoder.
        cause: String,
    },
    /// A file lacks the expected PEM section.
    #[error("{} contains no {what} in PEM format", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// What it should contain.
        what: &'static str,
    },
    /// One setting was given without another that it requires.
    #[error("{given} was given without {missing}")]
    Incomplete {
        /// What was given.
        given: &'static str,
        /// What is missing.
        missing: &'static str,
    },
    /// A certificate cannot be parsed.
    #[error("a certificate cannot be parsed: {0}")]
    Malformed(String),
    /// The private key does not match the certificate.
    #[error(
        "the key in {} does not match the certificate in {}, which is for {names}",
        key.display(), certificate.display()
    )]
    KeyMismatch {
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
    /// A certificate that rustls rejects regardless of its issuer.
    #[error("{description} {why}")]
    Unsupported {
        /// Names the certificate.
        description: String,
        /// What is wrong with it.
        why: &'static str,
        /// How to issue one that works.
        fix: &'static str,
    },
    /// The other side finds a certificate out of date that is valid by the local clock.
    #[error(
        "it rejects {description} as expired or not yet valid, but that is valid from {} to {}, and the clock here says {}",
        date(*not_before), date(*not_after), date(*now)
    )]
    ClockSkew {
        /// Names the certificate.
        description: String,
        /// The start of its validity.
        not_before: i64,
        /// The end of its validity.
        not_after: i64,
        /// The local time.
        now: i64,
    },
    /// A certificate has expired.
    #[error("{description} expired on {}; the clock here says {}", date(*not_after), date(*now))]
    Expired {
        /// Names the certificate.
        description: String,
        /// The end of its validity.
        not_after: i64,
        /// The local time.
        now: i64,
    },
    /// A certificate is not yet valid.
    #[error("{description} is only valid from {}; the clock here says {}", date(*not_before), date(*now))]
    NotYetValid {
        /// Names the certificate.
        description: String,
        /// The start of its validity.
        not_before: i64,
        /// The local time.
        now: i64,
    },
    /// The server's certificate does not match the host name.
    #[error("host name mismatch: the endpoint is {expected}, but its certificate is for {presented}")]
    NameMismatch {
        /// The name in the endpoint.
        expected: String,
        /// The names in the certificate.
        presented: String,
    },
    /// The certificate was issued by an untrusted CA.
    #[error("{description} chains to \"{issuer}\", but only \"{trusted}\" is trusted")]
    UnknownAuthority {
        /// Names the certificate.
        description: String,
        /// The issuer at the end of its chain.
        issuer: String,
        /// The subjects of the trusted CAs.
        trusted: String,
    },
    /// The certificate was issued from a secret that this side does not have.
    #[error("the secrets differ: it uses the secret {theirs}, but this side trusts only {ours}")]
    OtherSecret {
        /// The id of the other side's secret.
        theirs: String,
        /// The ids of the trusted secrets.
        ours: String,
    },
    /// The issuer has the name of a trusted CA, but another key.
    #[error(
        "{description} was issued by a CA named \"{issuer}\", but the trusted CA of that name has a different key"
    )]
    AuthorityKeyMismatch {
        /// Names the certificate.
        description: String,
        /// The name that both CAs have.
        issuer: String,
    },
    /// A client presented a certificate that is not for clients.
    #[error("{description} lacks the extended key usage clientAuth")]
    NotForClients {
        /// Names the certificate.
        description: String,
    },
    /// The other side had to present a certificate, and did not.
    #[error("it presented no certificate")]
    NoCertificate,
    /// A client certificate was used where a node's is required.
    #[error(
        "{description} lacks the extended key usage serverAuth: a client certificate cannot identify a node"
    )]
    NotForNodes {
        /// Names the certificate.
        description: String,
    },
    /// The other side responded with something other than TLS.
    #[error("it does not speak TLS on that port")]
    NoTls,
    /// The other side accepts only TLS.
    #[error("it speaks only TLS on that port")]
    OnlyTls,
    /// The other side requires a client certificate, and none was presented.
    #[error("it requires a client certificate, and none was presented")]
    CertificateRequired,
    /// The other side rejected the certificate that was presented.
    #[error("it rejects {description}: {why}")]
    Refused {
        /// Names the certificate.
        description: String,
        /// The reason, derived from the TLS alert.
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
        self.catalogue_entry().code
    }

    /// Its entry in the error catalogue.
    pub fn catalogue_entry(&self) -> &'static errors::Code {
        match self {
            Error::Expired { .. } => errors::CERTIFICATE_EXPIRED,
            Error::NotYetValid { .. } | Error::ClockSkew { .. } => errors::CERTIFICATE_NOT_YET_VALID,
            Error::NameMismatch { .. } => errors::CERTIFICATE_NAME,
            Error::KeyMismatch { .. } => errors::PRIVATE_KEY_MISMATCH,
            Error::UnknownAuthority { .. }
            | Error::OtherSecret { .. }
            | Error::AuthorityKeyMismatch { .. } => errors::AUTHORITY_UNKNOWN,
            Error::NoTls => errors::TLS_NOT_SPOKEN,
            Error::OnlyTls => errors::TLS_REQUIRED,
            Error::CertificateRequired
            | Error::NoCertificate
            | Error::NotForClients { .. }
            | Error::Refused { .. }
            | Error::NotForNodes { .. } => errors::CERTIFICATE_REFUSED,
            Error::Unreadable { .. }
            | Error::Missing { .. }
            | Error::Incomplete { .. }
            | Error::EncryptedKey { .. }
            | Error::UnsupportedKey { .. }
            | Error::Malformed(_) => errors::CERTIFICATE_UNREADABLE,
            Error::Unsupported { .. } | Error::Other(_) => errors::TLS_FAILED,
        }
    }

    /// What to do about it.
    pub fn fix(&self) -> &'static str {
        match self {
            Error::Expired { .. } => {
                "renew it, for example with 'kvnode certs', or correct the clock; a node reloads its files automatically"
            }
            Error::NotYetValid { .. } => {
                "correct the clock, here or on the machine that issued the certificate"
            }
            Error::NameMismatch { .. } => {
                "connect by one of the certificate's names, or issue one that includes this name: 'kvnode certs node NAME...', or \
                 --tls-names at a node with a secret"
            }
            Error::KeyMismatch { .. } => {
                "pass a matching certificate and key with --cert-file and --key-file"
            }
            Error::UnknownAuthority { .. } => TRUST_FIX,
            Error::OtherSecret { .. } => SECRET_FIX,
            Error::AuthorityKeyMismatch { .. } => SAME_NAME_FIX,
            Error::ClockSkew { .. } => {
                "correct the clock of one side; if both are right, renew the intermediate CA certificate"
            }
            Error::EncryptedKey { .. } => "decrypt it: 'openssl pkey -in KEY -out NEW'",
            Error::UnsupportedKey { .. } => "generate a key of one of these types, as 'kvnode certs' does",
            Error::NotForClients { .. } => "use a client certificate: 'kvnode certs client NAME' issues one",
            Error::NoCertificate => {
                "give it a certificate of the trusted CA; clients written in Go send none if theirs is from another CA"
            }
            Error::NoTls => {
                "use http:// in the endpoint, or give the server a certificate with --cert-file or --secret-file"
            }
            Error::OnlyTls => {
                "use https:// in the endpoint, and pass the CA certificate with --ca-file (KVNODE_CA_FILE); if the ring has a secret, \
                 pass --secret-file, or a credential as the token"
            }
            Error::CertificateRequired => {
                "pass one with --cert-file and --key-file; 'kvnode certs client NAME' issues one"
            }
            Error::NotForNodes { .. } => "issue a node certificate: 'kvnode certs node NAME...'",
            Error::Refused { fix, .. } | Error::Unsupported { fix, .. } => fix,
            Error::Unreadable { .. } | Error::Missing { .. } | Error::Malformed(_) => {
                "pass a readable PEM file; 'kvnode certs' creates certificates and keys"
            }
            Error::Incomplete { .. } => {
                "pass the CA certificate, the certificate and its key: --ca-file, --cert-file, --key-file"
            }
            Error::Other(_) => {
                "see the log of the other side; clients need TLS 1.2 or 1.3, and nodes TLS 1.3"
            }
        }
    }
}

/// Joins names for use in a message.
pub(crate) fn list(names: &[String]) -> String {
    if names.is_empty() { "nobody".to_owned() } else { names.join(", ") }
}

/// Formats a time in Unix seconds for use in a message.
pub(crate) fn date(seconds: i64) -> String {
    match jiff::Timestamp::from_second(seconds) {
        Ok(time) => time.strftime("%F %H:%M UTC").to_string(),
        Err(_) => format!("{seconds} s after 1970"),
    }
}
