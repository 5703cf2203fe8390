//! The way to one HTTP server: with or without TLS, and directly or through a proxy.

use super::account::{self, Env};
use super::proxy::Proxy;
use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use probe::http_client::{self, Response};
use std::io;
use tls::MaybeTlsStream;

pub(super) struct Server {
    pub(super) url: Uri,
    port: u16,
    /// `None` for plain HTTP.
    trust: Option<tls::Credentials>,
    proxy: Option<Proxy>,
}

impl Server {
    /// The server of a URL, behind the proxy that the variables select for it.
    pub(super) fn new(url: &str, env: &Env) -> Result<Server, String> {
        let server = Server::direct(url, env)?;
        Ok(Server {
            proxy: Proxy::select(server.host(), server.port, server.trust.is_some(), env)?,
            ..server
        })
    }

    pub(super) fn direct(url: &str, env: &Env) -> Result<Server, String> {
        let url = url.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
        let url = url.ok_or("an endpoint is not a URL such as https://HOST:PORT")?;
        let trust = (url.scheme_str() == Some("https")).then(|| account::trust(env)).transpose()?;
        let port = url.port_u16().unwrap_or(if trust.is_some() { 443 } else { 80 });
        Ok(Server { url, port, trust, proxy: None })
    }

    pub(super) fn host(&self) -> &str {
        net::bare_host(self.url.host().unwrap_or_default())
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.trust.is_some()
    }

    pub(super) async fn connect(&self) -> io::Result<MaybeTlsStream> {
        let socket = match &self.proxy {
            None => net::connect(self.host(), self.port).await?,
            Some(proxy) if self.is_encrypted() => {
                proxy.tunnel(&format!("{}:{}", self.url.host().unwrap_or_default(), self.port)).await?
            }
            Some(proxy) => proxy.connect().await?,
        };
        let Some(trust) = &self.trust else { return Ok(MaybeTlsStream::Plain(socket)) };
        let config = trust.to_server_or_self_signed(&["http/1.1"]).map_err(io::Error::other)?;
        tls::connect(config, self.host(), socket).await
    }

    /// The error of the proxy, if a refusal that lacks the server's own form can be the proxy's. In a tunnel, it cannot.
    pub(super) fn refusal_of_proxy(&self, status: StatusCode) -> Option<io::Error> {
        let proxy = self.proxy.as_ref().filter(|_| !self.is_encrypted())?;
        Some(proxy.refused(status.as_u16()))
    }

    /// Sends a request whose target is a path and a query.
    pub(super) async fn send(
        &self,
        stream: MaybeTlsStream,
        mut request: Request<Bytes>,
    ) -> io::Result<Response> {
        let authority = self.url.authority().map_or("", |authority| authority.as_str());
        if let Some(proxy) = self.proxy.as_ref().filter(|_| !self.is_encrypted()) {
            let target = format!("http://{authority}{}", request.uri());
            *request.uri_mut() = target.parse().map_err(io::Error::other)?;
            if let Some(login) = &proxy.authorization {
                request.headers_mut().insert("proxy-authorization", login.parse().map_err(io::Error::other)?);
            }
        }
        http_client::send(stream, authority, request).await
    }
}
