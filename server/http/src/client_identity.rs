//! The client identity that the transport layer has established.

use auth::identity::CertificateNames;
use config::sources::{PUBLIC_FIX, Sources};
use errors::Diagnostic;
use http::Request;
use runtime::node_tls::NodeTls;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tls::MaybeTlsStream;
use tokio::net::TcpStream;

/// The IP address from which a request came. It is in the extensions of every request that is not a gRPC call.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// The etcd key space that a listener is bound to. It is in the extensions of every request that arrives there, as an `Arc`.
#[derive(Debug, PartialEq, Eq)]
pub struct ListenerBinding {
    /// The name of the collection.
    pub key_space: String,
    /// The address at which the connection was accepted.
    pub address: SocketAddr,
}

/// The identity that applies to all requests on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientIdentity {
    /// A connection that is served.
    Accepted {
        /// The names in the verified certificate, if one was presented.
        certificate: Option<CertificateNames>,
        /// The binding of the listener, if it has one.
        listener: Option<Arc<ListenerBinding>>,
    },
    /// A plaintext connection to a port that requires TLS.
    RejectedPlaintext,
    /// A connection from this public address to a node without a login.
    RejectedPublic(IpAddr),
}

impl ClientIdentity {
    /// Whether the connection is served.
    pub(crate) fn is_accepted(&self) -> bool {
        matches!(self, ClientIdentity::Accepted { .. })
    }

    /// The answer to every request, if the connection is not served.
    pub(crate) fn refusal(&self) -> Option<Diagnostic> {
        match self {
            ClientIdentity::Accepted { .. } => None,
            ClientIdentity::RejectedPlaintext => Some(tls_required()),
            ClientIdentity::RejectedPublic(address) => Some(Diagnostic::new(
                errors::PUBLIC_CLIENT,
                "this node serves only private networks; nothing was applied",
                format!("it requires no login, and the request comes from the public address {address}"),
                PUBLIC_FIX,
            )),
        }
    }

    /// Adds the certificate's names and the listener's binding to the request's extensions.
    pub fn attach_to<B>(&self, request: &mut Request<B>) {
        let ClientIdentity::Accepted { certificate, listener } = self else { return };
        if let Some(names) = certificate {
            request.extensions_mut().insert(names.clone());
        }
        if let Some(binding) = listener {
            request.extensions_mut().insert(Arc::clone(binding));
        }
    }
}

/// Performs the TLS handshake if the client starts one. Returns `None` if that fails.
pub(crate) async fn identify(
    socket: TcpStream,
    node_tls: Option<&NodeTls>,
    sources: &Sources,
) -> Option<(MaybeTlsStream, ClientIdentity)> {
    let (remote, local) = (socket.peer_addr().ok()?.ip(), socket.local_addr().ok()?.ip());
    let (stream, identity) = match node_tls {
        Some(secure) if tls::speaks_tls(&socket).await.ok()? => {
            let (socket, certificate) = secure.accept_client(socket).await.ok()?;
            (socket, ClientIdentity::Accepted { certificate, listener: None })
        }
        Some(secure) if !secure.accepts_plain() => {
            (MaybeTlsStream::Plain(socket), ClientIdentity::RejectedPlaintext)
        }
        Some(_) | None => {
            (MaybeTlsStream::Plain(socket), ClientIdentity::Accepted { certificate: None, listener: None })
        }
    };
    // A verified certificate is as good as a login.
    if matches!(identity, ClientIdentity::Accepted { certificate: None, .. })
        && !sources.admits(remote, local)
    {
        return Some((stream, ClientIdentity::RejectedPublic(remote.to_canonical())));
    }
    Some((stream, identity))
}

/// The answer to every request of a [`ClientIdentity::RejectedPlaintext`] connection.
fn tls_required() -> Diagnostic {
    let needed = tls::Error::OnlyTls;
    Diagnostic::new(errors::TLS_REQUIRED, "this node requires TLS", needed.to_string(), needed.fix())
}
