//! What a command gets from the ring's secret or from a credential: the CAs to trust, the root token and the
//! backup keys. The *secret* has the ring's CA with its private key, the root token and the backup keys. A
//! *credential* is a user's token together with the CA's certificate, and is passed like a token.

use super::{ClientOptions, parse_token, read_token};
use client::{Builder, Client};
use errors::Diagnostic;
use secret::{Holder, SecretSource};
use std::sync::Arc;
use tls::{CertificateDer, Files, SecretCertificates};

impl ClientOptions {
    /// Reads the secret, if one was given.
    pub(crate) fn load_secrets(&mut self) -> Result<(), Diagnostic> {
        self.secrets = self.secret_source.as_ref().map(SecretSource::load).transpose()?;
        Ok(())
    }

    /// The identities of `age` that decrypt backups. The first also encrypts. Without a secret, there are
    /// none.
    pub(crate) fn backup_keys(&self) -> Vec<String> {
        self.secrets.as_ref().map(|secrets| secrets.current().backup_keys()).unwrap_or_default()
    }

    /// The CAs of the credential, if the token is one. Its file is read again, since it may have been
    /// renewed.
    fn credential_authorities(&self) -> Vec<CertificateDer<'static>> {
        let reread =
            self.token_file.iter().filter(|path| path.is_file()).filter_map(|path| read_token(path).ok());
        let credentials = reread.chain(self.token.clone()).filter_map(|text| parse_token(&text).ok());
        credentials.map(|credential| credential.authorities).find(|all| !all.is_empty()).unwrap_or_default()
    }

    /// The CAs of the secret, or else of the credential.
    pub(crate) fn ring_authorities(&self) -> Vec<CertificateDer<'static>> {
        self.secrets
            .as_ref()
            .map_or_else(|| self.credential_authorities(), |secrets| secrets.latest().authorities())
    }

    /// A builder that issues its own certificate from the secret, and falls back to the root token. The
    /// secret is not used if there is a credential, since that may be for another ring.
    pub(super) fn client_with_secret(&self, endpoints: Vec<String>) -> Builder {
        let has_plain_text = endpoints.iter().any(|endpoint| endpoint.starts_with("http://"));
        let builder = Client::builder(endpoints);
        let Some(secrets) = self.secrets.clone().filter(|_| self.credential_authorities().is_empty()) else {
            return builder;
        };
        let (files, issuer) = (self.files.clone(), Arc::clone(&secrets));
        let builder = builder.tls_credentials(move || {
            files.load_with(&issuer.latest().issue(Holder::CommandLine, tls::now())?)
        });
        // An `http://` endpoint may be left over from before the ring had a secret. The root token must not
        // go there unencrypted.
        if has_plain_text {
            return builder;
        }
        builder.default_token(move || secrets.latest().in_use().root_token().to_owned())
    }

    /// A builder that trusts the ring as this command does, but has no token, and no certificate other than
    /// that of `files`.
    pub(crate) fn client_without_login(&self, files: Files) -> Builder {
        let (builder, this) = (Client::builder(self.endpoints()), self.clone());
        if files.ca.is_none() && self.ring_authorities().is_empty() {
            return builder.files(files);
        }
        builder.tls_credentials(move || {
            files.load_with(&SecretCertificates { authorities: this.ring_authorities(), own: None })
        })
    }
}
