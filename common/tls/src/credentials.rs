//! Loaded certificates and keys, and the rustls configurations built from them.
//!
//! CAs and certificates come from PEM files, from the ring's *secret*, or from both. Each secret yields a CA,
//! and whoever holds the secret issues a certificate to itself. The `to_` methods make the configurations for
//! outgoing connections, and the `for_` methods those for incoming ones. Session resumption is off in all of
//! them, so that certificates are verified on every connection.

use crate::Error;
use crate::certificate::Certificate;
use crate::diagnosis::{ClientPolicy, Diagnosing, ServerPolicy, diagnose};
use crate::identity::{Identity, provider};
use crate::node::NodeVerifier;
use crate::selection::{SECRET_PROTOCOL, ServerCertificates, WhereTrusted};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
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
    /// All trusted CAs.
    roots: Arc<RootCertStore>,
    /// Those of `roots` that belong to a ring's secrets. They issue server certificates only to that ring's
    /// nodes.
    secret_roots: Option<Arc<RootCertStore>>,
    /// The certificates in the CA file, unparsed, for `to_server_or_self_signed`.
    named: Arc<[CertificateDer<'static>]>,
    /// The subjects of `roots`, for error messages.
    trusted: Arc<[String]>,
    /// The certificate from the files.
    own: Option<Identity>,
    /// The certificate that this process has issued to itself from the ring's secret.
    of_secret: Option<Identity>,
    /// A further certificate, which is shown only to the clients that ask for one of its names.
    public: Option<Identity>,
    expiry: Expiry,
}

/// The certificates that come from a ring's secrets or from a credential, instead of PEM files.
#[derive(Clone, Debug, Default)]
pub struct SecretCertificates {
    /// The CA of each secret.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The certificate that a holder of the secret has issued to itself.
    pub own: Option<Identity>,
}

/// The certificates that the other side of a connection has presented.
#[derive(Clone, Debug)]
pub struct PeerChain {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    pub(crate) presented_at: UnixTime,
}

/// When the certificates on which a process depends expire, in Unix seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    /// The earliest expiry among its own certificate and the intermediate ones that it presents.
    pub own_s: Option<i64>,
    /// The expiry of the trusted CA that issued them. If that CA was renewed under its name, the last of its
    /// certificates counts.
    pub authority_s: Option<i64>,
}

impl Expiry {
    fn of(own: Option<&Identity>, authorities: &[CertificateDer<'_>]) -> Expiry {
        let chain: Vec<Certificate> =
            own.iter().flat_map(|own| &own.key.cert).filter_map(|der| Certificate::read(der).ok()).collect();
        let authorities = authorities.iter().filter_map(|der| Certificate::read(der).ok());
        let issuers = authorities.filter(|ca| chain.iter().any(|c| c.issuer == ca.subject));
        Expiry {
            own_s: chain.iter().map(|c| c.not_after).min(),
            authority_s: issuers.map(|ca| ca.not_after).max(),
        }
    }
}

fn other(e: impl ToString) -> Error {
    Error::Other(e.to_string())
}

fn root_store(authorities: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone()).map_err(|e| Error::Malformed(e.to_string()))?;
    }
    Ok(Arc::new(roots))
}

fn subjects(authorities: &[CertificateDer<'static>]) -> impl Iterator<Item = String> {
    authorities.iter().filter_map(|der| Some(Certificate::read(der).ok()?.subject))
}

/// Presents this certificate to every peer.
fn always(identity: &Identity) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(Arc::clone(&identity.key)))
}

impl Credentials {
    pub(crate) fn new(
        authorities: Vec<CertificateDer<'static>>,
        own: Option<Identity>,
    ) -> Result<Credentials, Error> {
        Ok(Credentials {
            roots: root_store(&authorities)?,
            secret_roots: None,
            trusted: subjects(&authorities).collect(),
            expiry: Expiry::of(own.as_ref(), &authorities),
            named: authorities.into(),
            own,
            of_secret: None,
            public: None,
        })
    }

    /// Adds the CAs of a ring's secrets, and the certificate that was issued from one. A certificate from a
    /// file stays the default.
    pub fn with_secret(mut self, secret: &SecretCertificates) -> Result<Credentials, Error> {
        let roots = root_store(&secret.authorities)?;
        Arc::make_mut(&mut self.roots).extend(roots.roots.iter().cloned());
        self.trusted = self.trusted.iter().cloned().chain(subjects(&secret.authorities)).collect();
        if self.own.is_none() {
            self.expiry = Expiry::of(secret.own.as_ref(), &secret.authorities);
        }
        Ok(Credentials {
            secret_roots: (!roots.is_empty()).then_some(roots),
            of_secret: secret.own.clone(),
            ..self
        })
    }

    /// Adds a certificate for the clients that ask for one of its names. Its CA gains no trust.
    pub fn with_public(self, public: Option<Identity>) -> Credentials {
        Credentials { public, ..self }
    }

    /// Whether the CAs would have accepted the chain of a node or a client when it was presented.
    pub fn trusts(&self, chain: &PeerChain) -> bool {
        let Some((first, intermediates)) = chain.certificates.split_first() else { return false };
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        NodeVerifier::new(&self.roots, provider()).check(first, intermediates, chain.presented_at).is_ok()
            || clients.build().is_ok_and(|clients| {
                clients.verify_client_cert(first, intermediates, chain.presented_at).is_ok()
            })
    }

    /// Credentials that present no certificate. They trust the CAs of `base`, and those of `further` that can
    /// be parsed.
    pub fn anonymous(
        base: Option<&Credentials>,
        further: Vec<CertificateDer<'static>>,
    ) -> Result<Credentials, Error> {
        let mut credentials = base.cloned().map_or_else(|| Credentials::new(Vec::new(), None), Ok)?;
        Arc::make_mut(&mut credentials.roots).add_parsable_certificates(further);
        Ok(Credentials { own: None, of_secret: None, ..credentials })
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
        self.identity().ok().map(Identity::certificate)
    }

    /// Checks that peers will accept this process's certificate as a node's.
    pub fn check_node(&self) -> Result<(), Error> {
        let key = &self.identity()?.key;
        let (first, intermediates) =
            key.cert.split_first().ok_or_else(|| other("the certificate chain is empty"))?;
        let verifier = NodeVerifier::new(&self.roots, provider());
        let checked = verifier.check(first, intermediates, UnixTime::now());
        checked.map_err(|e| diagnose(&e, first, intermediates, &self.trusted, "the certificate of this node"))
    }

    fn identity(&self) -> Result<&Identity, Error> {
        let own = self.own.as_ref().or(self.of_secret.as_ref());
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
        let mut config = match (&self.own, &self.of_secret) {
            // A client's certificate from the secret is shown only to servers that trust its issuer. Any
            // other server would end the handshake, although it may need no certificate.
            (None, Some(own)) if !own.parsed.is_node => {
                builder.with_client_cert_resolver(Arc::new(WhereTrusted(own.clone())))
            }
            (Some(own), _) | (None, Some(own)) => builder.with_client_cert_resolver(always(own)),
            (None, None) => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        config.alpn_protocols = protocols.iter().map(|p| p.as_bytes().to_vec()).collect();
        // This protocol is never negotiated. It asks a node for the certificate from its secret.
        if self.secret_roots.is_some() && !protocols.is_empty() {
            config.alpn_protocols.push(SECRET_PROTOCOL.into());
        }
        Ok(Arc::new(config))
    }

    fn server_config(
        &self,
        policy: ClientPolicy,
        certificates: Arc<dyn ResolvesServerCert>,
        protocols: &[&str],
    ) -> Result<Arc<ServerConfig>, Error> {
        let versions = if let ClientPolicy::Node(_) = policy { NODE_VERSIONS } else { CLIENT_VERSIONS };
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(versions);
        let builder = builder.map_err(other)?.with_client_cert_verifier(self.verifier(policy));
        let mut config = builder.with_cert_resolver(certificates);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = protocols.iter().map(|p| p.as_bytes().to_vec()).collect();
        Ok(Arc::new(config))
    }

    /// A client configuration that verifies the server's host name, unless a ring's secret has issued its
    /// certificate. `protocols` are offered through ALPN.
    pub fn to_server(&self, protocols: &[&str]) -> Result<Arc<ClientConfig>, Error> {
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        let verifier = verifier.build().map_err(other)?;
        let of_secret = self.secret_roots.as_ref().map(|roots| NodeVerifier::new(roots, provider()));
        self.client_config(ServerPolicy::Host(verifier, of_secret), protocols)
    }

    /// A client configuration for other software than kvnode. It verifies the host name, and like OpenSSL
    /// also accepts a server that presents one of the CA file's own certificates.
    pub fn to_server_or_self_signed(&self, protocols: &[&str]) -> Result<Arc<ClientConfig>, Error> {
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.roots), provider());
        let policy = ServerPolicy::HostOrNamed(verifier.build().map_err(other)?, Arc::clone(&self.named));
        self.client_config(policy, protocols)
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
        let certificates = ServerCertificates {
            of_secret: self.of_secret.clone(),
            public: self.public.clone(),
            default: self.identity()?.clone(),
        };
        self.server_config(policy, Arc::new(certificates), &["h2", "http/1.1", "http/1.0"])
    }

    /// The server configuration for peers, which must present a node's certificate.
    pub fn for_nodes(&self) -> Result<Arc<ServerConfig>, Error> {
        self.server_config(
            ClientPolicy::Node(NodeVerifier::new(&self.roots, provider())),
            always(self.identity()?),
            &[],
        )
    }
}
