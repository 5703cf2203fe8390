//! The TLS configuration of a health check. It verifies no host name, since a probe sends no secrets.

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

    /// For a node that does not have the secret that the probe has read.
    pub(super) fn unverified() -> ProbeTls {
        ProbeTls(Credentials::danger_to_any_server(PROTOCOLS))
    }

    /// `None` if the node has no TLS.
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
        // The file may be readable only by the node, or damaged while the node serves with its last valid
        // version.
        Some(Err(_)) => return Credentials::danger_to_any_server(PROTOCOLS),
        None => SecretCertificates { authorities, own: None },
    };
    // The key may be readable only by the node, which may not require a client certificate anyway.
    let without_key = Files { ca: files.ca.clone(), ..Files::default() };
    files.load_with(&certificates).or_else(|_| without_key.load_with(&certificates))?.to_node(PROTOCOLS)
}
