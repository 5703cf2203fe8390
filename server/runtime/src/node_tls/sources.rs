//! The three sources of a node's certificates: the files of its own certificate and CA, the files of a
//! *public* certificate for browsers and other clients, and the ring's secret, from which it issues one
//! itself.
//!
//! Invariant: each source is renewed on its own. One that has become invalid keeps its last valid version,
//! and delays no other.

use config::security::TlsSettings;
use secret::{Holder, LoadedSecrets, SecretFile};
use std::sync::Arc;
use tls::{Contents, Credentials, Error, Files, Identity, SecretCertificates};
use tracing::warn;

/// A certificate from the secret is replaced when the clock has moved this far, in either direction.
const REISSUE_AFTER_S: u64 = 86_400;
/// A certificate from a file should be renewed this long before it expires.
pub(super) const RENEW_BEFORE_S: i64 = 14 * 86_400;

type Parse<T> = fn(&Files, &Contents) -> Result<T, Error>;

/// The last valid version of some PEM files.
struct WatchedFiles<T> {
    files: Files,
    parse: Parse<T>,
    contents: Contents,
    value: T,
    error: Option<Error>,
    /// Whether the check before the last has failed too. Files may briefly be inconsistent while they are
    /// replaced.
    is_error_lasting: bool,
}

impl<T> WatchedFiles<T> {
    fn load(files: Files, parse: Parse<T>) -> Result<WatchedFiles<T>, Error> {
        let contents = files.contents()?;
        Ok(WatchedFiles {
            value: parse(&files, &contents)?,
            files,
            parse,
            contents,
            error: None,
            is_error_lasting: false,
        })
    }

    /// Returns whether a new version is in force.
    fn reload(&mut self) -> bool {
        let result = self.files.contents().and_then(|new| {
            let has_changed = new != self.contents;
            if has_changed {
                (self.value, self.contents) = ((self.parse)(&self.files, &new)?, new);
            }
            Ok(has_changed)
        });
        if let Err(e) = &result
            && self.error.as_ref().is_none_or(|last| last.code() != e.code())
        {
            warn!(
                code = e.code(),
                fix = e.fix(),
                "cannot use the new certificates, keeping the old ones: {e}"
            );
        }
        self.is_error_lasting = core::mem::replace(&mut self.error, result.clone().err()).is_some();
        result.unwrap_or(false)
    }

    fn problem(&self) -> Option<String> {
        let e = self.error.as_ref().filter(|_| self.is_error_lasting)?;
        Some(format!(
            "the certificate files cannot be used ({e}), so their last valid version stays in force: {}",
            e.fix()
        ))
    }
}

fn node_credentials(files: &Files, contents: &Contents) -> Result<Credentials, Error> {
    let credentials = files.load_from(contents)?;
    if files.certificate.is_some() {
        credentials.check_node()?;
    }
    Ok(credentials)
}

/// The certificates that a node has from a version of its secret file.
#[derive(Clone, Debug)]
pub(super) struct Issued {
    pub(super) from: Arc<SecretFile>,
    pub(super) certificates: SecretCertificates,
    at_s: i64,
}

pub(super) struct CertificateSources {
    files: WatchedFiles<Credentials>,
    /// The certificate of `--public-cert-file`. Its expiry is only a finding, so that it cannot keep a ring
    /// from starting.
    public: WatchedFiles<Option<Identity>>,
    secrets: Option<Arc<LoadedSecrets>>,
    /// The names in the certificate that is issued from the secret.
    names: Vec<String>,
    pub(super) issued: Option<Issued>,
    issue_error: Option<Error>,
}

impl CertificateSources {
    pub(super) fn load(
        settings: &TlsSettings,
        secrets: Option<Arc<LoadedSecrets>>,
        now_s: i64,
    ) -> Result<CertificateSources, Error> {
        let mut sources = CertificateSources {
            files: WatchedFiles::load(settings.files.clone(), node_credentials)?,
            public: WatchedFiles::load(settings.public.clone(), Files::identity_from)?,
            secrets,
            names: settings.names.clone(),
            issued: None,
            issue_error: None,
        };
        sources.issue_if_due(now_s)?;
        Ok(sources)
    }

    /// Issues a certificate if the secret has changed or the last one is old, and returns whether it did.
    fn issue_if_due(&mut self, now_s: i64) -> Result<bool, Error> {
        let Some(from) = self.secrets.as_deref().map(LoadedSecrets::current) else { return Ok(false) };
        let is_due = self
            .issued
            .as_ref()
            .is_none_or(|last| last.from != from || last.at_s.abs_diff(now_s) >= REISSUE_AFTER_S);
        if is_due {
            self.issued = Some(Issued {
                certificates: from.issue(Holder::Node(&self.names), now_s)?,
                from,
                at_s: now_s,
            });
        }
        Ok(is_due)
    }

    /// Reads the files again, and issues a certificate if one is due. Returns whether anything has changed.
    pub(super) fn renew(&mut self, now_s: i64) -> bool {
        let issued = self.issue_if_due(now_s);
        self.issue_error = issued.clone().err();
        [issued.unwrap_or(false), self.files.reload(), self.public.reload()].contains(&true)
    }

    pub(super) fn credentials(&self) -> Result<Credentials, Error> {
        let credentials = self.files.value.clone().with_public(self.public.value.clone());
        match &self.issued {
            Some(issued) => credentials.with_secret(&issued.certificates),
            None => Ok(credentials),
        }
    }

    /// What an operator has to correct.
    pub(super) fn problems(&self, now_s: i64) -> Vec<String> {
        let public = self.public.value.as_ref().map(Identity::certificate);
        let expiring = public.filter(|public| public.not_after - now_s < RENEW_BEFORE_S).map(|public| {
            let state = if public.not_after < now_s { "has expired" } else { "expires within two weeks" };
            format!("the certificate of --public-cert-file {state}: renew it; nodes reload their files")
        });
        let issuing = self.issue_error.as_ref().map(Error::to_string);
        [self.files.problem(), self.public.problem(), expiring, issuing].into_iter().flatten().collect()
    }
}
