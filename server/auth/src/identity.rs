//! What a connection says about its client. The listener adds it to the extensions of every request.

use std::net::IpAddr;
use std::sync::Arc;

/// The identity in a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateNames {
    /// The names in the certificate.
    pub names: Arc<[String]>,
    /// Whether it is a node certificate.
    pub is_node: bool,
}

/// The address of a client that needs a credential, because the address is neither private nor trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicAddress(pub IpAddr);
