//! The TLS configuration with which `kvnode healthcheck` makes its HTTP request to a node, the *probe*. It
//! verifies no host name, since a probe sends no secrets.

use crate::options::ClientOptions;
use config::Settings;
use secret::{Holder, SecretSource};
use std::sync::Arc;
use tls::{CertificateDer, ClientConfig, Credentials, Error, Files, SecretCertificates};

const PROTOCOLS: &[&str] = &["http/1.1"];

/// The configuration, or the error that a probe reports once it has connected.
#[derive(Clone)]
pub(super) struct ProbeTls(pub(super) Result<Arc<ClientConfig>, Error>);

impl ProbeTls {
    /// Whether the command's options make an endpoint without a scheme use TLS.
    pub(super) fn is_configured(target: &ClientOptions) -> bool {
        target.files.ca.is_some() || target.secret_source.is_some() || !target.ring_authorities().is_empty()
    }

    pub(super) fn of_command(target: &ClientOptions) -> ProbeTls {
        ProbeTls(config(&target.files, target.secret_source.as_ref(), target.ring_authorities()))
    }

    /// Accepts any certificate. It is for a second try at a node whose certificate could not be verified.
    pub(super) fn unverified() -> ProbeTls {
        ProbeTls(Credentials::danger_to_any_server(PROTOCOLS))
    }

    /// The configuration that follows from a node's own settings. `None` if the node has no TLS.
    pub(super) fn of_node(settings: &Settings) -> Option<ProbeTls> {
        Some(ProbeTls(config(&settings.security.as_ref()?.files, settings.secret.as_ref(), Vec::new())))
    }
}

fn config(
    files: &Files,
    secret: Option<&SecretSource>,
    authorities: Vec<CertificateDer<'static>>,
) -> Result<Arc<ClientConfig>, Error> {
    let certificates = match secret.map(SecretSource::read) {
        Some(Ok(secrets)) => secrets.issue(Holder::CommandLine, tls::now())?,
        // The secret's file may be readable only by the node, or damaged while the node serves with its last
        // valid version. The node must not count as unhealthy for that, so any certificate is accepted.
        Some(Err(_)) => return Credentials::danger_to_any_server(PROTOCOLS),
        None => SecretCertificates { authorities, own: None },
    };
    // The private key may be readable only by the node. The probe then goes without a client certificate,
    // which the node may not require.
    let without_key = Files { ca: files.ca.clone(), ..Files::default() };
    files.load_with(&certificates).or_else(|_| without_key.load_with(&certificates))?.to_node(PROTOCOLS)
}
