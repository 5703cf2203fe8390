//! TLS for nodes and clients. Builds rustls configurations from PEM files and a ring's secret, and explains
//! failures with the names and dates involved.
//!
//! Invariants:
//! 1. Nodes use TLS 1.3 among themselves; clients may also use TLS 1.2. Every certificate is verified, except
//!    with `Credentials::danger_to_any_server`.
//! 2. Session resumption is disabled, so certificates are verified on every connection.

mod certificate;
mod client_hello;
mod credentials;
mod diagnosis;
mod error;
mod explain;
mod files;
mod identity;
pub mod line;
mod node;
mod pem;
mod selection;
mod stream;
mod user_credential;

pub use certificate::{Certificate, SECRET_AUTHORITY_PREFIX, is_host_name, now};
pub use client_hello::{JOINING_PROTOCOL, may_be_member};
pub use credentials::{Credentials, Expiry, PeerChain, SecretCertificates};
pub use error::Error;
pub use explain::explain;
pub use files::{Contents, Files};
pub use identity::Identity;
pub use pem::{certificate_pem, pem_text};
pub use rustls::pki_types::CertificateDer;
pub use rustls::{ClientConfig, Connection, ServerConfig};
pub use stream::{FIRST_BYTE, MaybeTlsStream, accept, connect, is_plain, speaks_tls};
pub use user_credential::UserCredential;
