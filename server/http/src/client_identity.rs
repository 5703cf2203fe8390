//! The client identity that the transport layer has established.

use auth::identity::CertificateNames;
use errors::Diagnostic;
use http::Request;
use runtime::node_tls::NodeTls;
use std::net::IpAddr;
use tls::MaybeTlsStream;
use tokio::net::TcpStream;

/// The IP address from which a request came. It is in the extensions of every request that is not a gRPC call.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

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

/// Performs the TLS handshake if the client starts one. Returns `None` if that fails.
pub(crate) async fn identify(
    socket: TcpStream,
    node_tls: Option<&NodeTls>,
) -> Option<(MaybeTlsStream, ClientIdentity)> {
    Some(match node_tls {
        Some(secure) if tls::speaks_tls(&socket).await.ok()? => {
            let (socket, names) = secure.accept_client(socket).await.ok()?;
            (socket, names.map_or(ClientIdentity::Anonymous, ClientIdentity::Certificate))
        }
        Some(secure) if !secure.accepts_plain() => {
            (MaybeTlsStream::Plain(socket), ClientIdentity::RejectedPlaintext)
        }
        Some(_) | None => (MaybeTlsStream::Plain(socket), ClientIdentity::Anonymous),
    })
}

/// The answer to every request of a [`ClientIdentity::RejectedPlaintext`] connection.
pub(crate) fn tls_required() -> Diagnostic {
    let needed = tls::Error::OnlyTls;
    Diagnostic::new(errors::TLS_REQUIRED, "this node requires TLS", needed.to_string(), needed.fix())
}
