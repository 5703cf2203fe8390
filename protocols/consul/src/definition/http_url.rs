//! Rewrites the URL of an HTTP check, as Go's client accepts it, into a strict URL and a header.
//!
//! This happens at registration, so that a password in the URL is stored as a header, and is as private.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, percent_decode_str, utf8_percent_encode};

const AUTHORIZATION: &str = "Authorization";
/// These are escaped, besides all that is not ASCII. Control characters remain, so that the URL is refused.
const ESCAPED: &AsciiSet = &AsciiSet::EMPTY.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Escapes the path and the query. A login in the URL becomes the header `Authorization`, unless `headers`
/// has that already.
pub(super) fn normalize(url: &str, headers: &mut Vec<(String, String)>) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if !login.is_empty() && !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(AUTHORIZATION)) {
        let bytes = Vec::from_iter(percent_decode_str(login).chain((!login.contains(':')).then_some(b':')));
        headers.push((AUTHORIZATION.to_owned(), format!("Basic {}", STANDARD.encode(bytes))));
    }
    format!("{scheme}://{host}{}", utf8_percent_encode(path, ESCAPED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_becomes_a_header_and_the_path_is_escaped_once() {
        for (given, url, login) in [
            ("http://u:p%2F@x@[::1]:80", "http://[::1]:80", Some("u:p/@x")),
            ("https://u@h?to=a@b", "https://h?to=a@b", Some("u:")),
            ("http://h/a b%20@é?q=\"x\"", "http://h/a%20b%20@%C3%A9?q=%22x%22", None),
        ] {
            let mut headers = Vec::new();
            assert_eq!(normalize(given, &mut headers), url);
            assert_eq!(
                headers.pop().map(|header| header.1),
                login.map(|text| format!("Basic {}", STANDARD.encode(text)))
            );
        }
        let mut own = vec![("authorization".to_owned(), "Bearer t".to_owned())];
        assert_eq!((normalize("http://u:p@h", &mut own).as_str(), own.len()), ("http://h", 1));
    }
}
