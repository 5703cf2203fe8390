//! Loaded certificates and keys, and the rustls configurations built from them.

use crate::Error;
use crate::certificate::Certificate;
use crate::diagnosis::{ClientPolicy, Diagnosing, ServerPolicy, diagnose};
use crate::node::NodeVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use std::sync::Arc;

type Versions = &'static [&'static SupportedProtocolVersion];

static NODE_VERSIONS: Versions = &[&TLS13];
/// etcdctl 3.5.0 to 3.5.7, among others, offers nothing newer than TLS 1.2.
static CLIENT_VERSIONS: Versions = &[&TLS13, &TLS12];

/// The trusted CAs, and this process's own certificate and key if it has them.
#[derive(Clone, Debug)]
pub struct Credentials {
    roots: Arc<RootCertStore>,
    /// The subjects of `roots`, for error messages.
    trusted: Arc<[String]>,
    own: Option<(Arc<CertifiedKey>, Certificate)>,
    expiry: Expiry,
}

/// When the certificates on which a process depends expire, in Unix seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The first of its own certificate and the intermediate ones that it presents.
    pub own_s: Option<i64>,
    /// The trusted CA that issued them. If that CA was renewed under its name, the last of its certificates counts.
    pub authority_s: Option<i64>,
}

impl Expiry {
    fn of(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Expiry {
        let chain: Vec<Certificate> = chain.iter().filter_map(|der| Certificate::read(der).ok()).collect();
        let authorities = authorities.iter().filter_map(|der| Certificate::read(der).ok());
        let issuers = authorities.filter(|ca| chain.iter().any(|c| c.issuer == ca.subject));
        Expiry {
            own_s: chain.iter().map(|c| c.not_after).min(),
            authority_s: issuers.map(|ca| ca.not_after).max(),
        }
    }
}

#[allow(deprecated, reason = "building the other crypto provider needs more than a C compiler")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn other(e: impl ToString) -> Error {
    Error::Other(e.to_string())
}

impl Credentials {
    /// Pairs a certificate chain with its private key, and checks that they match.
    pub(crate) fn signer(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Arc<CertifiedKey>, rustls::Error> {
        CertifiedKey::from_der(chain, key, &provider()).map(Arc::new)
    }

    pub(crate) fn new(
        authorities: Vec<CertificateDer<'static>>,
        own: Option<(Arc<CertifiedKey>, Certificate)>,
    ) -> Result<Credentials, Error> {
        let trusted = authorities.iter().filter_map(|a| Some(Certificate::read(a).ok()?.subject)).collect();
        let expiry = Expiry::of(own.as_ref().map_or(&[], |(key, _)| &key.cert), &authorities);
        let mut roots = RootCertStore::empty();
        for authority in authorities {
            roots.add(authority).map_err(|e| Error::Malformed(e.to_string()))?;
        }
        Ok(Credentials { roots: Arc::new(roots), trusted, own, expiry })
    }

    /// Credentials that present no certificate. They trust the CAs of `base`, and those of `further` that can be parsed.
    pub fn anonymous(
        base: Option<&Credentials>,
        further: Vec<CertificateDer<'static>>,
    ) -> Result<Credentials, Error> {
        let mut credentials = base.cloned().map_or_else(|| Credentials::new(Vec::new(), None), Ok)?;
        Arc::make_mut(&mut credentials.roots).add_parsable_certificates(further);
        Ok(Credentials { own: None, ..credentials })
    }

    /// A client configuration that presents no certificate and accepts any.
    pub fn danger_to_any_server(protocols: &[&str]) -> Result<Arc<ClientConfig>, Error> {
        Credentials::new(Vec::new(), None)?.client_config(ServerPolicy::Unverified, protocols)
    }

    /// When this process's certificate and its CA expire.
    pub fn expiry(&self) -> Expiry {
        self.expiry
    }

    /// The certificate that this process presents.
    pub fn own(&self) -> Option<&Certificate> {
        self.own.as_ref().map(|(_, parsed)| parsed)
    }

    /// Checks that peers will accept this process's certificate as a node's.
    pub fn check_node(&self) -> Result<(), Error> {
        let Some((key, _)) = &self.own else { return self.cert_resolver().map(|_| ()) };
        let (first, intermediates) =
            key.cert.split_first().ok_or_else(|| other("the certificate chain is empty"))?;
        let verifier = NodeVerifier::new(&self.roots, provider());
        let checked = verifier.check(first, intermediates, UnixTime::now());
        checked.map_err(|e| diagnose(&e, first, intermediates, &self.trusted, "the certificate of this node"))
    }

    fn cert_resolver(&self) -> Result<Arc<SingleCertAndKey>, Error> {
        let own = self.own.as_ref().map(|(key, _)| Arc::new(SingleCertAndKey::from(Arc::clone(key))));
        own.ok_or(Error::Incomplete { given: "a CA certificate", missing: "a certificate and its key" })
    }

    fn verifier<P>(&self, policy: P) -> Arc<Diagnosing<P>> {
        let algorithms = provider().signature_verification_algorithms;
        Arc::new(Diagnosing { policy, algorithms, trusted: Arc::clone(&self.trusted) })
    }

    fn client_config(&self, policy: ServerPolicy, protocols: &[&str]) -> Result<Arc<ClientConfig>, Error> {
        let versions = if let ServerPolicy::Node(_) = policy { NODE_VERSIONS } else { CLIENT_VERSIONS };
        let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(versions);
        let builder =
            builder.map_err(other)?.dangerous().with_custom_certificate_verifier(self.verifier(policy));
        let mut config = match &self.own {
            Some(_) => builder.with_client_cert_resolver(self.cert_resolver()?),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols = protocols.iter().map(|p| p.as_bytes().to_vec()).collect();
        Ok(Arc::new(config))
    }

    fn server_config(&self, policy: ClientPolicy, protocols: &[&str]) -> Result<Arc<ServerConfig>, Error> {
        let versions = if let ClientPolicy::Node(_) = policy { NODE_VERSIONS } else { CLIENT_VERSIONS };
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(versions);
        let builder = builder.map_err(other)?.with_client_cert_verifier(self.verifier(policy));
        let mut config = builder.with_cert_resolver(self.cert_resolver()?);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = protocols.iter().map(|p| p.as_bytes().to_vec()).collect();
        Ok(Arc::new(config))
    }

    /// A client configuration that verifies the server's host name. `protocols` are offered through ALPN.
    pub fn to_server(&self, protocols: &[&str]) -> Result<Arc<ClientConfig>, Error> {
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        let verifier = verifier.build().map_err(other)?;
        self.client_config(ServerPolicy::Host(verifier), protocols)
    }

    /// A client configuration that accepts any node's certificate, without verifying the host name.
    pub fn to_node(&self, protocols: &[&str]) -> Result<Arc<ClientConfig>, Error> {
        self.client_config(ServerPolicy::Node(NodeVerifier::new(&self.roots, provider())), protocols)
    }

    /// The server configuration for clients, whose certificates are optional or required.
    pub fn for_clients(&self, is_certificate_required: bool) -> Result<Arc<ServerConfig>, Error> {
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        let verifier = if is_certificate_required { verifier } else { verifier.allow_unauthenticated() };
        let policy = ClientPolicy::Client(verifier.build().map_err(other)?);
        self.server_config(policy, &["h2", "http/1.1", "http/1.0"])
    }

    /// The server configuration for peers, which must present a node's certificate.
    pub fn for_nodes(&self) -> Result<Arc<ServerConfig>, Error> {
        self.server_config(ClientPolicy::Node(NodeVerifier::new(&self.roots, provider())), &[])
    }
}
