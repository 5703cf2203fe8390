//! What a connection shows about its client before any request: its certificate, and whether its address is
//! *public*, which means neither private nor trusted. A client at a public address needs a credential.

use auth::AccessControl;
use auth::identity::{CertificateNames, PublicAddress};
use errors::Diagnostic;
use http::Request;
use runtime::node_tls::NodeTls;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tls::MaybeTlsStream;
use tokio::net::TcpStream;

/// The IP address from which a request came. It is in the extensions of every request that is not a gRPC
/// call.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// The etcd key space that a listener is bound to. It is in the extensions of every request that arrives
/// there, as an `Arc`.
#[derive(Debug, PartialEq, Eq)]
pub struct ListenerBinding {
    /// The name of the collection.
    pub key_space: String,
    /// The address at which the connection was accepted.
    pub address: SocketAddr,
}

/// The identity that applies to all requests on a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientIdentity {
    /// The names in the verified certificate, if one was presented.
    certificate: Option<CertificateNames>,
    /// Set if each request needs a credential.
    pub(crate) public_address: Option<PublicAddress>,
    /// Whether the client is refused, because it needs a credential and the node has no users to log in as.
    is_shut_out: bool,
    /// The binding of the listener, if it has one.
    pub(crate) listener: Option<Arc<ListenerBinding>>,
    /// Whether it is a plaintext connection to a port that requires TLS.
    lacks_tls: bool,
}

impl ClientIdentity {
    /// Notes whether the client at `remote` needs a credential. `local` is the address that it has connected
    /// to.
    pub(crate) fn check_address(&mut self, access: &AccessControl, remote: IpAddr, local: IpAddr) {
        // Without users, a certificate from the CA is the only credential that a node knows.
        let has_credential = self.certificate.is_some() && !access.has_users();
        if !has_credential && !access.sources().admits(remote, local) {
            self.public_address = Some(PublicAddress(remote.to_canonical()));
            self.is_shut_out = !access.has_users();
        }
    }

    /// Whether a request other than a health probe can be served. Only then may it take a fast path.
    pub(crate) fn is_accepted(&self) -> bool {
        !self.lacks_tls && !self.is_shut_out
    }

    /// Refuses every request of a plaintext connection to a port that requires TLS.
    pub(crate) fn check_tls(&self) -> Result<(), Diagnostic> {
        if !self.lacks_tls {
            return Ok(());
        }
        let needed = tls::Error::OnlyTls;
        Err(Diagnostic::new(errors::TLS_REQUIRED, "this node requires TLS", needed.to_string(), needed.fix()))
    }

    /// Adds the certificate's names, a public address and the listener's binding to the request's extensions.
    pub fn attach_to<B>(&self, request: &mut Request<B>) {
        if let Some(names) = &self.certificate {
            request.extensions_mut().insert(names.clone());
        }
        if let Some(address) = self.public_address {
            request.extensions_mut().insert(address);
        }
        if let Some(binding) = &self.listener {
            request.extensions_mut().insert(Arc::clone(binding));
        }
    }
}

/// Performs the TLS handshake if the client starts one. Returns `None` if that fails.
pub(crate) async fn identify(
    socket: TcpStream,
    node_tls: Option<&NodeTls>,
) -> Option<(MaybeTlsStream, ClientIdentity)> {
    if let Some(secure) = node_tls
        && tls::speaks_tls(&socket).await.ok()?
    {
        let (stream, certificate) = secure.accept_client(socket).await.ok()?;
        return Some((stream, ClientIdentity { certificate, ..ClientIdentity::default() }));
    }
    let lacks_tls = node_tls.is_some_and(|secure| !secure.accepts_plain());
    Some((MaybeTlsStream::Plain(socket), ClientIdentity { lacks_tls, ..ClientIdentity::default() }))
}
