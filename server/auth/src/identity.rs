//! Client identity from a TLS certificate.

use std::sync::Arc;

/// The identity in a verified client certificate. The listener adds it to the extensions of every request on
/// the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateNames {
    /// The names in the certificate.
    pub names: Arc<[String]>,
    /// Whether it is a node certificate.
    pub is_node: bool,
}
