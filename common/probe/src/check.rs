//! Parses the URL of a health check, and runs the check once over HTTP, TCP or gRPC. The *target* is the
//! service that is checked. The caller opens the connection, and decides whether to follow a redirect.

use crate::grpc_health;
use crate::http_client::{self, explain_tls_error};
use formats::discovery::records::{OUTPUT_BYTES_MAX, Status, truncate_output};
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri};
use std::io;
use std::time::Duration;
use tls::MaybeTlsStream;
use tokio::time::{Instant, timeout_at};
use url::Url;

/// The most of a body that is read, so that an ordinary server can finish writing it.
const DRAINED_BYTES_MAX: usize = 1 << 20;

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// As in Consul, the HTTP status 429 is a warning.
    pub status: Status,
    /// What happened. It is not empty. The start of an HTTP body follows on a second line.
    pub output: String,
    /// Whether the result certainly comes from the target. Otherwise the fault may lie with this machine or
    /// the network.
    pub has_response: bool,
    /// The request for which an HTTP redirect asks.
    pub redirect: Option<Box<HealthCheck>>,
}

impl Outcome {
    /// A failure without a response.
    pub fn no_response(cause: &str) -> Outcome {
        Outcome {
            status: Status::Critical,
            output: truncate_output(cause),
            has_response: false,
            redirect: None,
        }
    }

    /// A result that comes from the target.
    pub fn response(status: Status, output: &str) -> Outcome {
        Outcome { status, output: truncate_output(output.trim_end()), has_response: true, redirect: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// A request must answer 2xx.
    Http,
    /// A connection must be accepted.
    Tcp,
    /// gRPC's health service must report the service in the path as serving.
    Grpc,
}

/// A check that succeeds while a service is healthy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    /// The URL as it was given.
    pub url: String,
    protocol: Protocol,
    is_secure: bool,
    /// The Host header.
    authority: String,
    /// A name or an IP address, without brackets.
    host: String,
    port: u16,
    /// With the query.
    path: String,
    method: Method,
    headers: HeaderMap,
    body: String,
}

impl HealthCheck {
    /// The check of a URL, or why there is none.
    pub fn parse(url: &str) -> Result<HealthCheck, String> {
        let (protocol, is_secure) = match url
            .split_once("://")
            .map(|(scheme, _)| scheme.to_ascii_lowercase())
            .as_deref()
        {
            Some("http") => (Protocol::Http, false),
            Some("https") => (Protocol::Http, true),
            Some("tcp") => (Protocol::Tcp, false),
            Some("grpc") => (Protocol::Grpc, false),
            Some("grpcs") => (Protocol::Grpc, true),
            _ => return Err("it must begin with http://, https://, tcp://, grpc:// or grpcs://".to_owned()),
        };
        let uri: Uri = url.parse().map_err(|e| format!("it is not a valid URL: {e}"))?;
        let (authority, host) = (uri.authority().map_or("", |a| a.as_str()), uri.host().unwrap_or_default());
        if authority.contains('@') {
            return Err("it must not contain a user or password, because the URL is published".to_owned());
        }
        if host.is_empty() {
            return Err("it has no host".to_owned());
        }
        let port = match uri.port_u16() {
            Some(port) => port,
            // Something follows the host, but the parser has not accepted it as a port.
            None if authority != host => return Err("its port is not a number up to 65535".to_owned()),
            None if protocol != Protocol::Http => return Err("it has no port".to_owned()),
            None if is_secure => 443,
            None => 80,
        };
        if protocol == Protocol::Tcp && uri.path().len() > 1
            || protocol != Protocol::Http && uri.query().is_some()
        {
            return Err("only HTTP checks have a query, and TCP checks have no path".to_owned());
        }
        Ok(HealthCheck {
            url: url.to_owned(),
            protocol,
            is_secure,
            authority: authority.to_owned(),
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            method: Method::GET,
            headers: HeaderMap::new(),
            body: String::new(),
            path: uri
                .query()
                .map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path())),
        })
    }

    /// Sets the request of an HTTP check. An empty method is GET.
    pub fn with_request(
        mut self,
        method: &str,
        headers: &[(String, String)],
        body: &str,
    ) -> Result<HealthCheck, String> {
        if !method.is_empty() {
            self.method =
                method.parse().ok().filter(|m| m != Method::CONNECT).ok_or("its method is not valid")?;
        }
        for (name, value) in headers {
            let invalid = || format!("its header {} is not valid", errors::abbreviate(name));
            let name: HeaderName = name.parse().map_err(|_| invalid())?;
            // These two must match the body that is really sent, so the given ones are ignored.
            if name != CONTENT_LENGTH && name != TRANSFER_ENCODING {
                self.headers
                    .try_append(name, value.parse().map_err(|_| invalid())?)
                    .map_err(|_| invalid())?;
            }
        }
        Ok(HealthCheck { body: body.to_owned(), ..self })
    }

    /// The name or IP address to connect to.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port to connect to.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The protocol to offer in the TLS handshake. `None` if the check uses no TLS.
    pub fn alpn(&self) -> Option<&'static str> {
        self.is_secure.then_some(if self.protocol == Protocol::Grpc { "h2" } else { "http/1.1" })
    }

    /// Runs the check once. The timeout includes `connect`.
    pub async fn run(
        &self,
        connect: impl Future<Output = io::Result<MaybeTlsStream>>,
        timeout: Duration,
    ) -> Outcome {
        self.call(connect, timeout).await.unwrap_or_else(|cause| Outcome::no_response(&cause))
    }

    /// The request that follows a redirect, or `None` if this is no redirect to an HTTP URL. The headers may
    /// have credentials, so they go to no other host, and not from TLS to plain HTTP.
    fn redirected(&self, status: StatusCode, location: &str) -> Option<HealthCheck> {
        let url = Url::parse(&self.url).ok()?.join(location).ok()?;
        let mut next =
            HealthCheck::parse(url.as_str()).ok().filter(|next| next.protocol == Protocol::Http)?;
        match status.as_u16() {
            // These continue as a GET without a body.
            301..=303 if self.method != Method::HEAD => {}
            301..=303 | 307 | 308 => (next.method, next.body) = (self.method.clone(), self.body.clone()),
            _ => return None,
        }
        if next.host.eq_ignore_ascii_case(&self.host) && (next.is_secure || !self.is_secure) {
            next.headers.clone_from(&self.headers);
        }
        // A configured Host header was meant for the server at the original port.
        if next.port != self.port {
            next.headers.remove(HOST);
        }
        Some(next)
    }

    /// Runs the check. The error is the reason why there was no response.
    async fn call(
        &self,
        connect: impl Future<Output = io::Result<MaybeTlsStream>>,
        timeout: Duration,
    ) -> Result<Outcome, String> {
        let deadline = Instant::now() + timeout;
        let late = |_| format!("no answer within {timeout:?}");
        let failed = |e| explain_tls_error(e).to_string();
        let stream = timeout_at(deadline, connect).await.map_err(late)?.map_err(failed)?;
        let mut request = match self.protocol {
            Protocol::Tcp => return Ok(Outcome::response(Status::Passing, "it accepts connections")),
            Protocol::Grpc => {
                let scheme = if self.is_secure { "https" } else { "http" };
                let origin =
                    format!("{scheme}://{}", self.authority).parse::<Uri>().map_err(|e| e.to_string())?;
                let check = grpc_health::check(stream, origin, self.path.trim_start_matches('/'));
                timeout_at(deadline, check).await.map_err(late)??;
                return Ok(Outcome::response(Status::Passing, "it answers SERVING"));
            }
            Protocol::Http => Request::builder()
                .method(&self.method)
                .uri(&self.path)
                .body(self.body.clone())
                .map_err(|e| e.to_string())?,
        };
        request.headers_mut().clone_from(&self.headers);
        // hyper omits a length of 0, and some servers then answer 411 (RFC 9110, section 8.6).
        if matches!(self.method, Method::POST | Method::PUT | Method::PATCH) {
            request.headers_mut().insert(CONTENT_LENGTH, self.body.len().into());
        }
        let response = http_client::send(stream, &self.authority, request);
        let mut response = timeout_at(deadline, response).await.map_err(late)?.map_err(failed)?;
        // The status alone decides, so a body that is late or broken only ends this loop. The start of the
        // body is kept for the output, and the rest is dropped.
        let (mut body, mut dropped_bytes) = (Vec::new(), 0);
        while dropped_bytes < DRAINED_BYTES_MAX
            && matches!(timeout_at(deadline, response.read_into(&mut body)).await, Ok(Ok(true)))
        {
            dropped_bytes += body.len().saturating_sub(OUTPUT_BYTES_MAX);
            body.truncate(OUTPUT_BYTES_MAX);
        }
        let status = match response.status {
            status if status.is_success() => Status::Passing,
            StatusCode::TOO_MANY_REQUESTS => Status::Warning,
            _ => Status::Critical,
        };
        let output = format!("it answers {}\n{}", response.status, String::from_utf8_lossy(&body));
        let redirect = response
            .headers
            .remove(http::header::LOCATION)
            .and_then(|to| self.redirected(response.status, &String::from_utf8_lossy(to.as_bytes())));
        Ok(Outcome { redirect: redirect.map(Box::new), ..Outcome::response(status, &output) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_the_method_only_with_307_and_the_headers_only_for_the_same_host() {
        let check = HealthCheck::parse("https://web/a/b").unwrap();
        let check = check.with_request("POST", &[("X-Key".into(), "secret".into())], "").unwrap();
        let follow = |status, to| {
            let next = check.redirected(StatusCode::from_u16(status).unwrap(), to)?;
            Some(format!("{} {} {}", next.method, next.url, next.headers.len()))
        };
        assert_eq!(follow(301, "b/").unwrap(), "GET https://web/a/b/ 1");
        assert_eq!(follow(307, "../c?d").unwrap(), "POST https://web/c?d 1");
        assert_eq!(follow(302, "//other/").unwrap(), "GET https://other/ 0");
        assert_eq!(follow(302, "http://web/").unwrap(), "GET http://web/ 0");
        assert_eq!((follow(201, "/"), follow(302, "tcp://web:22")), (None, None));
    }

    #[test]
    fn urls_are_split_into_host_port_and_path() {
        for (url, authority, host, port, path) in [
            ("https://a.example/x:7", "a.example", "a.example", 443, "/x:7"),
            ("https://[::1]", "[::1]", "::1", 443, "/"),
            ("http://[::1]:81/a?b=/", "[::1]:81", "::1", 81, "/a?b=/"),
            ("http://10.2.1.7", "10.2.1.7", "10.2.1.7", 80, "/"),
            ("tcp://db:5432/", "db:5432", "db", 5432, "/"),
            ("grpcs://[::1]:9/a.B", "[::1]:9", "::1", 9, "/a.B"),
            ("HTTP://web:8080?full=1#top", "web:8080", "web", 8080, "/?full=1"),
        ] {
            let c = HealthCheck::parse(url).expect("valid");
            assert_eq!((&*c.authority, &*c.host, c.port, &*c.path), (authority, host, port, path));
        }
        for wrong in ["ftp://x/", "x", "://x", "http://", "http:///a", "http://a/b c", "http://a/\r\nX: y"] {
            assert!(HealthCheck::parse(wrong).is_err(), "{wrong}");
        }
        for wrong in [
            "http://a:99999/",
            "http://:80/",
            "http://ann:secret@a/",
            "tcp://a",
            "tcp://a:1/b",
            "grpc://a",
            "grpc://a:1/?b",
        ] {
            assert!(HealthCheck::parse(wrong).is_err(), "{wrong}");
        }
    }
}
