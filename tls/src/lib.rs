//! Certificates and TLS for nodes and clients: files become configurations of rustls, and what fails is told with the names
//! and dates in question.
//!
//! Keeps:
//! 1. Nodes use TLS 1.3 among themselves; clients may also use TLS 1.2. Every certificate is verified.
//! 2. Certificates are checked at each connection: no session is taken up again.

mod certificate;
mod credentials;
mod diagnosis;
mod error;
mod files;
mod node;
mod stream;

pub use certificate::{Certificate, now};
pub use credentials::Credentials;
pub use error::{Error, explain};
pub use files::{Contents, Files};
pub use rustls::{ClientConfig, Connection, ServerConfig};
pub use stream::{FIRST_BYTE, Stream, accept, connect, is_plain, speaks_tls};
