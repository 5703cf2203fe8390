//! Parsing of request credentials: the `Authorization` header and the login cookie.
//!
//! Source: RFC 6750, `Bearer`; RFC 7617, `Basic`; RFC 6265bis, `SameSite`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, COOKIE};
use http::{HeaderMap, HeaderValue};
use std::borrow::Cow;

/// The cookie that holds the token of a user who logged in to the dashboard.
const COOKIE_NAME: &str = "kvnode_token";

/// A token, and the user name if Basic authentication gave one.
#[derive(Debug, PartialEq, Eq)]
pub struct PresentedCredentials<'a> {
    pub(super) name: Option<String>,
    pub(super) token: Cow<'a, str>,
}

impl PresentedCredentials<'_> {
    /// Repairs a name that contains a colon. Basic credentials are first split at the first colon, because a
    /// root token may contain more. If the rest is no known token, they are split at the last colon instead.
    pub(super) fn with_whole_name(self, is_token: impl Fn(&str) -> bool) -> Self {
        if let Some(start) = &self.name
            && let Some((end, token)) = self.token.rsplit_once(':')
            && !is_token(&self.token)
        {
            return PresentedCredentials {
                name: Some(format!("{start}:{end}")),
                token: token.to_owned().into(),
            };
        }
        self
    }
}

/// Extracts the credentials from the headers. Returns `None` if there are none, and an error if malformed.
pub fn parse_credentials(headers: &HeaderMap) -> Result<Option<PresentedCredentials<'_>>, &'static str> {
    let Some(header) = headers.get(AUTHORIZATION) else { return Ok(cookie(headers)) };
    let header = header.to_str().map_err(|_| "the Authorization header is not ASCII text")?;
    let (scheme, rest) = header.trim().split_once(' ').unwrap_or((header, ""));
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok(Some(PresentedCredentials { name: None, token: rest.into() }));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return Err("the Authorization scheme is neither Bearer nor Basic");
    }
    let text = STANDARD.decode(rest).ok().and_then(|b| String::from_utf8(b).ok());
    let text = text.ok_or("the Basic credentials are not base64 of NAME:TOKEN")?;
    let (name, token) = text.split_once(':').ok_or("the Basic credentials have no token after the name")?;
    Ok(Some(PresentedCredentials { name: Some(name.to_owned()), token: token.to_owned().into() }))
}

fn cookie(headers: &HeaderMap) -> Option<PresentedCredentials<'_>> {
    let all = headers.get_all(COOKIE).iter().filter_map(|c| c.to_str().ok()).flat_map(|c| c.split(';'));
    let mut own = all.filter_map(|pair| pair.trim().split_once('=')).filter(|(name, _)| *name == COOKIE_NAME);
    own.next().filter(|(_, token)| !token.is_empty()).map(|(_, t)| PresentedCredentials {
        name: None,
        token: t.replace("%3B", ";").replace("%25", "%").into(),
    })
}

/// The `Set-Cookie` value that stores a token, or clears it for `None`. Scripts cannot read the cookie, and
/// browsers do not send it with cross-site requests.
pub fn set_cookie(token: Option<&str>, is_https: bool) -> Option<HeaderValue> {
    let end = if token.is_some() { "" } else { "; Max-Age=0" };
    let secure = if is_https { "; Secure" } else { "" };
    // A root token may have a semicolon, which would end the cookie.
    let text = format!(
        "{COOKIE_NAME}={}; Path=/; HttpOnly; SameSite=Strict{secure}{end}",
        token.unwrap_or_default().replace('%', "%25").replace(';', "%3B")
    );
    HeaderValue::from_str(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_bytes_in_a_header_are_a_token_or_an_error(bytes: Vec<u8>, text in "(Basic |Bearer |kvnode_token=|=|;|[a-zA-Z0-9]{0,5}){0,5}") {
            for value in [HeaderValue::from_bytes(&bytes), HeaderValue::from_bytes(text.as_bytes())].into_iter().flatten() {
                for name in [AUTHORIZATION, COOKIE] {
                    let _ = parse_credentials(&HeaderMap::from_iter([(name, value.clone())]));
                }
            }
        }
    }

    #[test]
    fn tokens_are_found_wherever_clients_put_them() {
        let with = |name: &'static str, value: &str| {
            let headers =
                HeaderMap::from_iter([(http::HeaderName::from_static(name), value.parse().unwrap())]);
            parse_credentials(&headers).map(|p| p.map(|p| (p.name, p.token.into_owned())))
        };
        let found = |name: Option<&str>| Ok(Some((name.map(str::to_owned), "t:1".to_owned())));
        assert_eq!(with("authorization", "Bearer t:1"), found(None));
        assert_eq!(with("authorization", "bearer  t:1"), found(None));
        assert_eq!(with("authorization", "Basic YWxpY2U6dDox"), found(Some("alice")));
        assert_eq!(with("cookie", "a=b; kvnode_token=t:1"), found(None));
        assert_eq!(with("cookie", "a=b; xkvnode_token=t; kvnode_token="), Ok(None));
        let stored = set_cookie(Some("a;b%3B"), false).unwrap();
        assert_eq!(with("cookie", stored.to_str().unwrap()), Ok(Some((None, "a;b%3B".to_owned()))));
        assert_eq!(with("x", "y"), Ok(None));
        for wrong in ["Digest x", "Basic x", "Basic YQ=="] {
            assert!(with("authorization", wrong).is_err(), "{wrong}");
        }
    }
}
