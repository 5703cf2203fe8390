//! CSRF check: a request must come from the node's own pages, or not from a browser at all.
//!
//! Any web page can make a browser send requests to a node that the browser can reach. Browsers mark such
//! requests: with `Origin` on every request that may change something, and with `Sec-Fetch-Site` in secure
//! contexts (HTTPS or loopback). Other clients send neither header and always pass.
//!
//! Invariants:
//! 1. A request that another site's page caused is refused, whatever its method, content type and path.
//! 2. A link to the dashboard works from any page.
//!
//! Assumes: browsers do not speak gRPC over HTTP/2 without TLS.
//!
//! Source: Fetch, "`Origin` header"; W3C, "Fetch Metadata Request Headers"; RFC 7239, `Forwarded`.

use super::TrustedHosts;
use errors::Diagnostic;
use http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN};
use http::{HeaderMap, HeaderName, Method, Uri};

const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// A header as text. A value that is not ASCII still counts as present.
fn text(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> Option<&str> {
    headers.get(name).map(|v| v.to_str().unwrap_or("?"))
}

/// Whether this header marks a request as sent by a browser.
pub fn is_browser_header(header: &str) -> bool {
    [ORIGIN, SITE].iter().any(|name| header.eq_ignore_ascii_case(name.as_str()))
}

/// Refuses a request that another site's page may have caused.
pub(crate) fn check(
    names: &TrustedHosts,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<(), Diagnostic> {
    let (origin, site) = (text(headers, ORIGIN), text(headers, SITE));
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    // The site `none` marks an address that the user has entered. A navigation is a link (invariant 2).
    let Some(origin) = origin else {
        return match site {
            None | Some("same-origin" | "none") => Ok(()),
            Some(_) if is_read && text(headers, MODE) == Some("navigate") => Ok(()),
            Some(site) => Err(refused(format!("its Sec-Fetch-Site header is {site}"), FIX_CROSS_SITE)),
        };
    };
    // `Sec-Fetch-Site` stays valid even if a proxy has rewritten the host name.
    let is_trusted = match site {
        None => false,
        // DNS rebinding does not work over HTTPS: the node has no certificate for the attacker's name.
        Some("same-origin" | "none") => {
            let name = origin.split_once("://").map_or("", |(_, site)| split_host_port(site).0);
            origin.starts_with("https://") || names.contains(name)
        }
        Some(other) => return Err(refused(format!("its Sec-Fetch-Site header is {other}"), FIX_CROSS_SITE)),
    };
    if is_trusted {
        return Ok(());
    }
    let host = text(headers, HOST).or_else(|| uri.authority().map(http::uri::Authority::as_str));
    let host = host.unwrap_or_default();
    if !origin_matches(origin, host) && !forwarded(headers).any(|h| origin_matches(origin, h)) {
        return Err(refused(format!("its origin is {origin}, and its Host header says {host}"), FIX_PROXY));
    }
    // After DNS rebinding a page can forge any header that a proxy adds, so `Host` itself must be trusted.
    check_host(names, host)
}

/// Refuses a GET with which a page may read data after DNS rebinding (see `trusted_hosts`). That attack needs
/// plain HTTP, where a browser sends no `Sec-Fetch` header, so a browser is recognized by its
/// `Accept-Language`. Node.js' `fetch` sends that too, but together with `Sec-Fetch-Mode`.
pub(crate) fn check_read(names: &TrustedHosts, headers: &HeaderMap) -> Result<(), Diagnostic> {
    if headers.contains_key(SITE) || headers.contains_key(MODE) || !headers.contains_key(ACCEPT_LANGUAGE) {
        return Ok(());
    }
    text(headers, HOST).map_or(Ok(()), |host| check_host(names, host))
}

fn check_host(names: &TrustedHosts, host: &str) -> Result<(), Diagnostic> {
    if !names.contains(split_host_port(host).0) {
        let cause = format!("{host} is not a trusted host name, so this could be DNS rebinding");
        return Err(refused(cause, FIX_UNTRUSTED_HOST));
    }
    Ok(())
}

const FIX_CROSS_SITE: &str =
    "use the node's own dashboard; clients other than browsers must send neither Origin nor Sec-Fetch-Site";
const FIX_PROXY: &str = "if there is a proxy, make it forward the Host header: 'proxy_set_header Host $http_host;' in \
                     nginx, 'ProxyPreserveHost On' in Apache";
const FIX_UNTRUSTED_HOST: &str = "if the name is yours, start the node with --http-names NAME (KVNODE_HTTP_NAMES), or open the page by \
                    IP address or over HTTPS";

fn refused(cause: String, fix: &str) -> Diagnostic {
    let message = "cross-site browser request refused; nothing was applied";
    Diagnostic::new(errors::CROSS_ORIGIN, message, cause, fix)
}

/// The original hosts that proxies report in `X-Forwarded-Host` and `Forwarded`.
fn forwarded(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lists = |name: &str| text(headers, name).unwrap_or_default().split([',', ';']);
    let named = lists("forwarded").filter_map(|part| {
        let (name, value) = part.split_once('=')?;
        name.trim().eq_ignore_ascii_case("host").then(|| value.trim().trim_matches('"'))
    });
    lists("x-forwarded-host").map(str::trim).chain(named)
}

/// Whether `origin` names `host`. A proxy may omit the port from `host`.
fn origin_matches(origin: &str, host: &str) -> bool {
    let Some((scheme, site)) = origin.split_once("://") else { return false };
    let default_port = if scheme == "https" { "443" } else { "80" };
    let (site_name, site_port) = split_host_port(site);
    let (name, port) = split_host_port(host);
    let is_same = site_name.eq_ignore_ascii_case(name) && !name.is_empty();
    is_same && port.is_none_or(|p| p == site_port.unwrap_or(default_port))
}

/// Splits `host[:port]`.
fn split_host_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()) => {
            (name, Some(port))
        }
        _ => (host, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    fn check_headers(method: &Method, pairs: &[(&'static str, &str)]) -> Result<(), Diagnostic> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.insert(*name, HeaderValue::from_str(value).unwrap());
        }
        check(&TrustedHosts::default(), method, &Uri::from_static("/ui/api/put"), &headers)
    }

    #[test]
    fn same_origin_requests_pass_behind_proxies() {
        for pairs in [
            &[("origin", "http://10.2.1.3:8000"), ("host", "10.2.1.3:8000")][..],
            &[("origin", "https://kv"), ("host", "kv")],
            &[("origin", "http://kv"), ("host", "kv:80")],
            &[("origin", "https://KV"), ("host", "kv:443")],
            &[("origin", "http://kv:8080"), ("host", "kv")],
            &[("origin", "http://[fd00::3]:8000"), ("host", "[fd00::3]:8000")],
            &[
                ("origin", "https://kv.example"),
                ("host", "10.2.1.3:8000"),
                ("x-forwarded-host", "kv.example"),
            ],
            &[("origin", "https://kv.example"), ("host", "up"), ("x-forwarded-host", "kv.example, inner")],
            &[
                ("origin", "https://kv.example"),
                ("host", "up"),
                ("forwarded", "for=10.0.0.1;host=\"kv.example\""),
            ],
            &[("origin", "https://kv.example"), ("host", "kv.example"), ("sec-fetch-site", "same-origin")],
            &[("origin", "http://localhost:9000"), ("host", "up.example"), ("sec-fetch-site", "same-origin")],
            &[("host", "10.2.1.3:8000")],
            &[("host", "kv.example")],
        ] {
            assert!(check_headers(&Method::POST, pairs).is_ok(), "{pairs:?}");
        }
    }

    #[test]
    fn other_sites_are_refused_and_the_header_is_named() {
        for pairs in [
            &[("origin", "http://evil.example"), ("host", "10.2.1.3:8000")][..],
            &[("origin", "http://10.2.1.3:9999"), ("host", "10.2.1.3:8000")],
            &[("origin", "null"), ("host", "10.2.1.3:8000")],
            &[("origin", "https://kv.example"), ("host", "10.2.1.3:8000")],
        ] {
            let e = check_headers(&Method::POST, pairs).expect_err("refused");
            assert!(
                e.cause.contains("Host header says 10.2.1.3:8000") && e.fix.contains("$http_host"),
                "{e}"
            );
        }
        for site in ["cross-site", "same-site"] {
            assert!(
                check_headers(
                    &Method::POST,
                    &[("origin", "http://x"), ("host", "x"), ("sec-fetch-site", site)]
                )
                .is_err()
            );
            assert!(
                check_headers(&Method::GET, &[("host", "x"), ("sec-fetch-site", site)]).is_err(),
                "an image"
            );
            let link = [("host", "x"), ("sec-fetch-site", site), ("sec-fetch-mode", "navigate")];
            assert!(
                check_headers(&Method::GET, &link).is_ok() && check_headers(&Method::POST, &link).is_err()
            );
        }
    }

    #[test]
    fn dns_rebinding_is_refused() {
        let (origin, host) = (("origin", "http://evil.example:8000"), ("host", "evil.example:8000"));
        for pairs in [
            &[origin, host][..],
            &[origin, host, ("sec-fetch-site", "same-origin")],
            &[origin, host, ("x-forwarded-host", "evil.example:8000")],
        ] {
            let e = check_headers(&Method::POST, pairs).expect_err("refused");
            assert!(e.cause.contains("evil.example:8000") && e.fix.contains("--http-names"), "{e}");
        }
    }
}
