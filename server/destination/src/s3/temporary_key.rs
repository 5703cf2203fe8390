//! Access keys that expire: from STS in exchange for a web identity token, or from a container's credentials
//! endpoint.
//!
//! Invariants:
//! 1. An issuer is asked only if its variables are set. There is no fallback to an instance's metadata
//!    service.
//! 2. A token's file is read for each request, because the platform replaces it.
//! 3. No error quotes more of a response than its status, its code and its message, and never a part of a
//!    token.
//!
//! Source: AWS STS API Reference, "AssumeRoleWithWebIdentity", and AWS SDKs and Tools Reference Guide,
//! "Container credential provider".

use super::account::{self, Env};
use super::failure::{S3Failure, TEXT_CHARS_MAX};
use super::proxy::{ProxyError, is_loopback};
use super::server::Server;
use super::xml::XmlDocument;
use bytes::Bytes;
use config::env_value;
use http::{Request, StatusCode};
use jiff::Timestamp;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rusty_s3::Credentials;
use std::io;

/// Where ECS serves the path in `AWS_CONTAINER_CREDENTIALS_RELATIVE_URI`.
pub(super) const CONTAINER_ORIGIN: &str = "http://169.254.170.2";
/// The agents of ECS and EKS on the container's own host, which need no TLS.
const AGENT_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];
/// A word that shares this many characters with a token is taken for a part of it.
const TOKEN_PART_CHARS: usize = 12;

/// What the node shows an issuer to get a key.
enum Proof {
    WebIdentity { token_file: String, role: String, session: String },
    Container { token_file: Option<String>, token: Option<String> },
}

/// A service that issues temporary keys.
pub(super) struct Issuer {
    pub(super) server: Server,
    proof: Proof,
}

impl Issuer {
    /// The issuer that the variables name, if any.
    pub(super) fn of(env: &Env, container_origin: &str) -> Result<Option<Issuer>, String> {
        let value = |name: &str| env_value(env, name).map(str::to_owned);
        if let Some(token_file) = value("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let role =
                value("AWS_ROLE_ARN").ok_or("AWS_WEB_IDENTITY_TOKEN_FILE is set without AWS_ROLE_ARN")?;
            let session = value("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "kvnode".to_owned());
            let server = Server::new(&account::endpoint("sts", env)?, env)?;
            return Ok(Some(Issuer { server, proof: Proof::WebIdentity { token_file, role, session } }));
        }
        let relative = value("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let relative = relative.map(|path| format!("{container_origin}/{}", path.trim_start_matches('/')));
        let Some(url) = relative.or_else(|| value("AWS_CONTAINER_CREDENTIALS_FULL_URI")) else {
            return Ok(None);
        };
        let server = Server::direct(&url, env)?;
        if !server.is_encrypted() && !is_loopback(server.host()) && !AGENT_HOSTS.contains(&server.host()) {
            return Err(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI needs https, unless it is on this host".to_owned()
            );
        }
        let (token_file, token) =
            (value("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"), value("AWS_CONTAINER_AUTHORIZATION_TOKEN"));
        Ok(Some(Issuer { server, proof: Proof::Container { token_file, token } }))
    }

    /// What tells its keys from those of another issuer or role.
    pub(super) fn identity(&self) -> String {
        let url = &self.server.url;
        match &self.proof {
            Proof::WebIdentity { token_file, role, session } => {
                format!("{url} {token_file} {role} {session}")
            }
            Proof::Container { token_file, token } => format!("{url} {token_file:?} {token:?}"),
        }
    }

    fn failure(&self, cause: impl core::fmt::Display, is_transient: bool) -> S3Failure {
        let fix = match self.proof {
            Proof::WebIdentity { .. } => {
                "check AWS_WEB_IDENTITY_TOKEN_FILE, AWS_ROLE_ARN, the role's trust policy and the network to STS"
            }
            Proof::Container { .. } => {
                "check the container's role, and the variables that start with AWS_CONTAINER_"
            }
        };
        let cause = format!("{} gave no access key: {cause}", self.server.host());
        S3Failure { code: String::new(), cause, fix: fix.to_owned(), is_transient, is_throttled: false }
    }

    fn unreachable(&self, error: &io::Error) -> S3Failure {
        match ProxyError::within(error) {
            Some(of_proxy) => {
                S3Failure { fix: of_proxy.fix.clone(), ..self.failure(error, of_proxy.is_transient) }
            }
            None => self.failure(error, true),
        }
    }

    /// The request for a key, and the token in it.
    pub(super) fn request(&self) -> Result<(Request<Bytes>, String), S3Failure> {
        let read = |path: &String| {
            account::read_text(path)
                .map(|text| text.trim().to_owned())
                .map_err(|cause| self.failure(cause, false))
        };
        let query = self.server.url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let target = format!("{}{query}", self.server.url.path());
        let (request, proof) = match &self.proof {
            Proof::WebIdentity { token_file, role, session } => {
                let proof = read(token_file)?;
                let [role, session, token] = [role, session, &proof]
                    .map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string());
                let form = format!(
                    "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={role}&RoleSessionName={session}&WebIdentityToken={token}"
                );
                let request =
                    Request::post(target).header("content-type", "application/x-www-form-urlencoded");
                (request.body(form.into()), proof)
            }
            Proof::Container { token_file, token } => {
                let token = token_file.as_ref().map(read).transpose()?.or_else(|| token.clone());
                let request = token
                    .iter()
                    .fold(Request::get(target), |request, token| request.header("authorization", token));
                (request.body(Bytes::new()), token.unwrap_or_default())
            }
        };
        Ok((request.map_err(|e| self.failure(e, false))?, proof))
    }

    /// The key in a response, and the Unix time at which it expires, which is far off if the response has
    /// none. `proof` is the token of the request.
    pub(super) fn parse(
        &self,
        answer: io::Result<(StatusCode, Vec<u8>)>,
        proof: &str,
    ) -> Result<(Credentials, i64), S3Failure> {
        let (status, body) = answer.map_err(|e| self.unreachable(&e))?;
        let xml = XmlDocument::parse(&body).unwrap_or_default();
        if !status.is_success() {
            let code = xml.first("Error/Code").unwrap_or_default();
            if code.is_empty()
                && let Some(refusal) = self.server.refusal_of_proxy(status)
            {
                return Err(self.unreachable(&refusal));
            }
            let is_transient = status.is_server_error()
                || status == StatusCode::TOO_MANY_REQUESTS
                || ["Throttling", "IDPCommunicationError"].contains(&code);
            let mut cause = format!("it answered {} {}", status.as_u16(), errors::abbreviate(code));
            // Some servers give the same code for an expired token and for a wrong role.
            if let Some(message) = xml.first("Error/Message") {
                cause += &format!(" ({})", without_token(message, proof).trim_end_matches('.'));
            }
            return Err(self.failure(cause.trim_end(), is_transient));
        }
        let json: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let fields = match self.proof {
            Proof::WebIdentity { .. } => [
                "AssumeRoleWithWebIdentityResult/Credentials/AccessKeyId",
                "AssumeRoleWithWebIdentityResult/Credentials/SecretAccessKey",
                "AssumeRoleWithWebIdentityResult/Credentials/SessionToken",
                "AssumeRoleWithWebIdentityResult/Credentials/Expiration",
            ]
            .map(|path| xml.first(path)),
            Proof::Container { .. } => {
                ["AccessKeyId", "SecretAccessKey", "Token", "Expiration"].map(|name| json[name].as_str())
            }
        };
        let [Some(id), Some(secret), token, expiry] = fields.map(|field| field.map(str::trim)) else {
            return Err(self.failure("its response has none", true));
        };
        let key = token.map_or_else(
            || Credentials::new(id, secret),
            |token| Credentials::new_with_token(id, secret, token),
        );
        Ok((key, expiry.and_then(|text| text.parse().ok()).unwrap_or(Timestamp::MAX).as_second()))
    }
}

/// The start of a message, without the words that repeat the token or a part of it.
fn without_token(message: &str, token: &str) -> String {
    let shown = |word: &str| {
        let word: Vec<char> = word.chars().take(TEXT_CHARS_MAX).collect();
        let mut parts = word.windows(token.len().clamp(1, TOKEN_PART_CHARS)).map(String::from_iter);
        if parts.any(|part| token.contains(&part)) { "TOKEN".to_owned() } else { String::from_iter(&word) }
    };
    let words: Vec<String> = message.split_whitespace().take(TEXT_CHARS_MAX).map(shown).collect();
    words.join(" ").chars().take(TEXT_CHARS_MAX).collect()
}
