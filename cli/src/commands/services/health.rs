//! The health checks of `register`: HTTP, TCP and gRPC.

use super::grpc_health;
use crate::http_client::{self, explain_tls_error};
use http::Uri;
use std::io;
use std::time::Duration;
use tls::{Files, MaybeTlsStream};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// A GET must answer 2xx.
    Http,
    /// A connection must be accepted.
    Tcp,
    /// gRPC's health service must report the service in the path as serving.
    Grpc,
}

/// A check that succeeds while a service is healthy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HealthCheck {
    pub(super) url: String,
    protocol: Protocol,
    is_secure: bool,
    /// The Host header.
    authority: String,
    /// A name or an IP address, without brackets.
    host: String,
    port: u16,
    /// With the query.
    path: String,
}

impl HealthCheck {
    pub(super) fn parse(url: &str) -> Result<HealthCheck, String> {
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
            path: uri
                .query()
                .map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path())),
        })
    }

    /// Runs the check once, and says why the service is unhealthy.
    pub(super) async fn run(&self, files: &Files, timeout: Duration) -> Result<(), String> {
        let deadline = Instant::now() + timeout;
        let late = |_| format!("no answer within {timeout:?}");
        let failed = |e| explain_tls_error(e).to_string();
        let stream = timeout_at(deadline, self.connect(files)).await.map_err(late)?.map_err(failed)?;
        let response = match self.protocol {
            Protocol::Tcp => return Ok(()),
            Protocol::Grpc => {
                let scheme = if self.is_secure { "https" } else { "http" };
                let origin =
                    format!("{scheme}://{}", self.authority).parse::<Uri>().map_err(|e| e.to_string())?;
                let check = grpc_health::check(stream, origin, self.path.trim_start_matches('/'));
                return timeout_at(deadline, check).await.map_err(late)?;
            }
            Protocol::Http => http_client::get(stream, &self.authority, &self.path),
        };
        let response = timeout_at(deadline, response).await.map_err(late)?.map_err(failed)?;
        let status = response.status;
        // The status alone decides. The body is read only so that the server can finish writing it.
        let _ = timeout_at(deadline, response.body(0)).await;
        if status.is_success() { Ok(()) } else { Err(format!("it answers {status}")) }
    }

    async fn connect(&self, files: &Files) -> io::Result<MaybeTlsStream> {
        let socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
        if !self.is_secure {
            return Ok(MaybeTlsStream::Plain(socket));
        }
        let alpn = if self.protocol == Protocol::Grpc { "h2" } else { "http/1.1" };
        let config = files.load().and_then(|c| c.to_server(&[alpn])).map_err(io::Error::other)?;
        tls::connect(config, &self.host, socket).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
