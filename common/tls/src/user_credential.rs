//! A credential: one line with a user's token and the CAs of its ring's secrets.

use crate::line::{self, CREDENTIAL, LineError};
use errors::text::trimmed;
use rustls::pki_types::CertificateDer;

/// All that a client needs to trust a ring and to log in. It does not implement `Debug`, so that it cannot be
/// logged.
#[derive(Clone, PartialEq, Eq)]
pub struct UserCredential {
    /// The user's token.
    pub token: String,
    /// The CAs of the ring's secrets. A plain token has none.
    pub authorities: Vec<CertificateDer<'static>>,
}

impl UserCredential {
    /// Reads a credential or a plain token, which may have quotes around it. It refuses a ring's secret,
    /// which must never be sent. Text that contains a credential is never taken for a plain token, because
    /// that would be sent without TLS.
    pub fn parse(text: &str) -> Result<UserCredential, String> {
        let text = trimmed(text);
        if line::contains_secret(text) {
            return Err("it is the ring's secret, which belongs in --secret-file or KVNODE_SECRET".to_owned());
        }
        if !line::contains(text, CREDENTIAL) {
            return Ok(UserCredential { token: text.to_owned(), authorities: Vec::new() });
        }
        if !line::is_of_kind(text, CREDENTIAL) {
            return Err("there is other text before the credential".to_owned());
        }
        UserCredential::from_line(text).map_err(|e| format!("the credential {e}"))
    }

    fn from_line(text: &str) -> Result<UserCredential, LineError> {
        let fields = line::split(CREDENTIAL, text)?;
        let (token, authorities) =
            fields.split_first().filter(|(_, rest)| !rest.is_empty()).ok_or(LineError::Damaged)?;
        let authorities = authorities.iter().map(|field| line::decode(field).map(CertificateDer::from));
        Ok(UserCredential { token: (*token).to_owned(), authorities: authorities.collect::<Result<_, _>>()? })
    }

    /// The token inside a credential, or else the text itself. A node needs no other part, so it checks none.
    pub fn token_in(text: &str) -> &str {
        if line::is_of_kind(text, CREDENTIAL) { text.split('.').nth(1).unwrap_or(text) } else { text }
    }

    /// The text form. It is `None` for a token that `kvnode` has not issued.
    pub fn line(&self) -> Option<String> {
        let is_field = self.token.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
        let mut fields = vec![self.token.clone()];
        fields.extend(self.authorities.iter().map(|der| line::encode(der)));
        (is_field && self.token.starts_with("kvnode_")).then(|| line::join(CREDENTIAL, &fields))
    }
}
