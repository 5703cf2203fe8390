//! Names the cause when a certificate chain is rejected.
//!
//! rustls derives the alert for the other side from the verifier's error, and that error has no room for names. So the verifier
//! returns its error unchanged, and leaves the diagnosis with the task that runs the handshake.

use crate::explain::from_rustls;
use crate::{Certificate, Error};
use core::cell::Cell;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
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

/// Why a chain was rejected with `e`. `owner` is what its first certificate is called, and `trusted` has the subjects of the CAs.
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
        return Error::UnknownAuthority { description, issuer, trusted: trusted.join("\", \"") };
    }
    if *cause == CertificateError::BadSignature {
        return Error::AuthorityKeyMismatch { description, issuer };
    }
    let mut error = from_rustls(e, || None, &description);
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

/// A verifier whose rejections are diagnosed.
#[derive(Debug)]
pub(crate) struct Diagnosing<V: ?Sized> {
    pub(crate) verifier: Arc<V>,
    /// The subjects of the trusted CAs.
    pub(crate) trusted: Arc<[String]>,
}

impl<V: ?Sized> Diagnosing<V> {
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

impl ServerCertVerifier for Diagnosing<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let checked =
            self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        checked.inspect_err(|e| self.record(e, end_entity, intermediates))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Diagnosing<dyn ClientCertVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let checked = self.verifier.verify_client_cert(end_entity, intermediates, now);
        checked.inspect_err(|e| self.record(e, end_entity, intermediates))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}
