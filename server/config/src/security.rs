//! The node's TLS settings.

use tls::Files;

/// Which connections the peer and client ports accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// TLS and plain text, for migrating a running ring to TLS.
    Both,
    /// TLS only. Client certificates are optional.
    Tls,
    /// Mutual TLS: clients must present a certificate.
    ClientCertificates,
}

impl TlsMode {
    /// Parses the value of `--tls`.
    pub fn parse(text: &str) -> Result<TlsMode, String> {
        match text {
            "optional" => Ok(TlsMode::Both),
            "" | "required" => Ok(TlsMode::Tls),
            "mutual" => Ok(TlsMode::ClientCertificates),
            _ => Err(format!("\"{text}\" is not one of optional, required, mutual")),
        }
    }
}

/// The node's TLS configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The CA certificate, and the node's own certificate and key.
    pub files: Files,
    /// Which connections are accepted.
    pub mode: TlsMode,
}
