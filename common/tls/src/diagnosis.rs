//! Verifies the other side's certificate chain, and names the cause when it is rejected.
//!
//! rustls derives the alert for the other side from the verifier's error, and that error has no room for
//! names. So the verifier returns its error unchanged, and leaves the diagnosis with the task that runs the
//! handshake.

use crate::certificate::secret_id;
use crate::explain::from_rustls;
use crate::node::NodeVerifier;
use crate::{Certificate, Error};
use core::cell::Cell;
use core::time::Duration;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::io;
use std::sync::Arc;

tokio::task_local! {
    static DIAGNOSIS: Cell<Option<Error>>;
}

/// Runs a handshake. If it rejects the other side's certificate, the second result says why.
pub(crate) async fn diagnosed<T>(handshake: impl Future<Output = T>) -> (T, Option<io::Error>) {
    let run = async {
        let result = handshake.await;
        (result, DIAGNOSIS.with(Cell::take).map(|cause| io::Error::new(io::ErrorKind::InvalidData, cause)))
    };
    DIAGNOSIS.scope(Cell::new(None), run).await
}

/// Why a chain was rejected with `e`. `owner` is what its first certificate is called, and `trusted` has the
/// subjects of the CAs. This side's own certificate is not in question, so `from_rustls` gets none.
pub(crate) fn diagnose(
    e: &rustls::Error,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trusted: &[String],
    owner: &str,
) -> Error {
    let (rustls::Error::InvalidCertificate(cause), Ok(leaf)) = (e, Certificate::read(end_entity)) else {
        return from_rustls(e, || None, owner);
    };
    let description = format!("{owner}, which is for {},", leaf.names_text());
    // No verifier would accept this certificate, whoever has issued it.
    if let Some(defect) = leaf.defect(&description) {
        return defect;
    }
    let intermediates: Vec<_> = intermediates.iter().filter_map(|c| Certificate::read(c).ok()).collect();
    // The chain ends at the first issuer that it does not include.
    let mut issuer = &leaf.issuer;
    for _ in &intermediates {
        issuer = intermediates.iter().find(|c| c.subject == *issuer).map_or(issuer, |c| &c.issuer);
    }
    let issuer = issuer.clone();
    if *cause == CertificateError::UnknownIssuer {
        // The CA of a ring's secret has that secret's id in its subject.
        let ours: Vec<&str> = trusted.iter().filter_map(|subject| secret_id(subject)).collect();
        if let Some(theirs) = secret_id(&issuer).filter(|_| !ours.is_empty()) {
            return Error::OtherSecret { theirs: theirs.to_owned(), ours: ours.join(", ") };
        }
        return Error::UnknownAuthority { description, issuer, trusted: trusted.join("\", \"") };
    }
    if *cause == CertificateError::BadSignature {
        return Error::AuthorityKeyMismatch { description, issuer };
    }
    let mut error = from_rustls(e, || None, &description);
    // The error has only a date. If that is an intermediate CA's and not the leaf's, the message names that
    // CA.
    let intermediate = |is_it: &dyn Fn(&Certificate) -> bool| {
        let found = intermediates.iter().find(|c| !is_it(&leaf) && is_it(c));
        found.map(|c| format!("the intermediate CA \"{}\" of {description}", c.subject))
    };
    if let Error::Expired { description, not_after, .. } = &mut error
        && let Some(name) = intermediate(&|c| c.not_after == *not_after)
    {
        *description = name;
    }
    if let Error::NotYetValid { description, not_before, .. } = &mut error
        && let Some(name) = intermediate(&|c| c.not_before == *not_before)
    {
        *description = name;
    }
    error
}

/// Checks the dates and the names of a certificate that is trusted as it is.
fn verify_named(
    certificate: &CertificateDer<'_>,
    server_name: &ServerName<'_>,
    time: UnixTime,
) -> Result<ServerCertVerified, rustls::Error> {
    let parsed = Certificate::read(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let [not_before, not_after] = [parsed.not_before, parsed.not_after]
        .map(|time_s| UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(time_s).unwrap_or(0))));
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before }.into());
    } else if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after }.into());
    }
    verify_server_name(&ParsedCertificate::try_from(certificate)?, server_name)
        .map(|()| ServerCertVerified::assertion())
}

/// The servers that a client accepts. `Node` accepts only the nodes of the ring, here and in `ClientPolicy`.
#[derive(Debug)]
pub(crate) enum ServerPolicy {
    /// A server whose certificate has the host name, or any node of the ring if there is a `NodeVerifier`.
    Host(Arc<WebPkiServerVerifier>, Option<NodeVerifier>),
    /// The server with the host name, which may also present one of these certificates although it is a CA's.
    HostOrNamed(Arc<WebPkiServerVerifier>, Arc<[CertificateDer<'static>]>),
    Node(NodeVerifier),
    /// Any server, for health checks whose owner has asked for that. A signature by an unverified key proves
    /// nothing, so that is not checked either.
    Unverified,
}

/// The clients that a server accepts.
#[derive(Debug)]
pub(crate) enum ClientPolicy {
    Client(Arc<dyn ClientCertVerifier>),
    Node(NodeVerifier),
}

/// A verifier whose rejections are diagnosed.
#[derive(Debug)]
pub(crate) struct Diagnosing<P> {
    pub(crate) policy: P,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    /// The subjects of the trusted CAs.
    pub(crate) trusted: Arc<[String]>,
}

impl<P> Diagnosing<P> {
    fn record(
        &self,
        e: &rustls::Error,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) {
        let diagnosis = diagnose(e, end_entity, intermediates, &self.trusted, "its certificate");
        // A handshake outside `diagnosed` has only the verifier's error.
        let _ = DIAGNOSIS.try_with(|slot| slot.set(Some(diagnosis)));
    }
}

impl ServerCertVerifier for Diagnosing<ServerPolicy> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let checked = match &self.policy {
            ServerPolicy::Host(_, Some(node)) if node.check(end_entity, intermediates, now).is_ok() => {
                Ok(ServerCertVerified::assertion())
            }
            // This returns without a diagnosis, which would blame the certificate for being a CA's.
            ServerPolicy::HostOrNamed(_, named) if named.iter().any(|one| one[..] == end_entity[..]) => {
                return verify_named(end_entity, server_name, now);
            }
            ServerPolicy::Host(host, _) | ServerPolicy::HostOrNamed(host, _) => {
                host.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
            }
            ServerPolicy::Node(node) => {
                node.check(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
            }
            ServerPolicy::Unverified => Ok(ServerCertVerified::assertion()),
        };
        checked.inspect_err(|e| self.record(e, end_entity, intermediates))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if let ServerPolicy::Unverified = self.policy {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if let ServerPolicy::Unverified = self.policy {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.algorithms.supported_schemes();
        // A signature that is not verified may be of a kind that the provider lacks.
        if let ServerPolicy::Unverified = self.policy {
            schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        }
        schemes
    }
}

impl ClientCertVerifier for Diagnosing<ClientPolicy> {
    fn client_auth_mandatory(&self) -> bool {
        match &self.policy {
            ClientPolicy::Client(client) => client.client_auth_mandatory(),
            ClientPolicy::Node(_) => true,
        }
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.policy {
            ClientPolicy::Client(client) => client.root_hint_subjects(),
            ClientPolicy::Node(node) => &node.subjects,
        }
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let checked = match &self.policy {
            ClientPolicy::Client(client) => client.verify_client_cert(end_entity, intermediates, now),
            ClientPolicy::Node(node) => {
                node.check(end_entity, intermediates, now).map(|()| ClientCertVerified::assertion())
            }
        };
        checked.inspect_err(|e| self.record(e, end_entity, intermediates))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
