//! The client identity that the transport layer has established.

use auth::identity::CertificateNames;
use http::Request;

/// The identity that applies to all requests on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientIdentity {
    /// No certificate was presented, and none was required.
    Anonymous,
    /// A verified certificate with these names.
    Certificate(CertificateNames),
    /// A plaintext connection to a port that requires TLS.
    RejectedPlaintext,
}

impl ClientIdentity {
    /// Adds the certificate's names to the request's extensions.
    pub fn attach_to<B>(&self, request: &mut Request<B>) {
        if let ClientIdentity::Certificate(names) = self {
            request.extensions_mut().insert(names.clone());
        }
    }
}
