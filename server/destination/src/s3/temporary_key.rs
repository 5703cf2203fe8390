//! Access keys that expire: from STS in exchange for a web identity token, or from a container's credentials endpoint.
//!
//! Invariants:
//! 1. An issuer is asked only if its variables are set. There is no fallback to an instance's metadata service.
//! 2. A token's file is read for each request, because the platform replaces it.
//! 3. No error quotes more of a response than its status and its code.
//!
//! Source: AWS STS API Reference, "AssumeRoleWithWebIdentity", and AWS SDKs and Tools Reference Guide, "Container credential provider".

use super::account::{self, Env};
use super::failure::S3Failure;
use super::proxy::is_loopback;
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
        S3Failure { code: String::new(), cause, fix: fix.to_owned(), is_transient }
    }

    pub(super) fn request(&self) -> Result<Request<Bytes>, S3Failure> {
        let read = |path: &String| {
            account::read_text(path)
                .map(|text| text.trim().to_owned())
                .map_err(|cause| self.failure(cause, false))
        };
        let query = self.server.url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let target = format!("{}{query}", self.server.url.path());
        let request = match &self.proof {
            Proof::WebIdentity { token_file, role, session } => {
                let [role, session, token] = [role, session, &read(token_file)?]
                    .map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string());
                let form = format!(
                    "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={role}&RoleSessionName={session}&WebIdentityToken={token}"
                );
                Request::post(target)
                    .header("content-type", "application/x-www-form-urlencoded")
                    .body(form.into())
            }
            Proof::Container { token_file, token } => {
                let token = token_file.as_ref().map(read).transpose()?.or_else(|| token.clone());
                let request = Request::get(target);
                token
                    .into_iter()
                    .fold(request, |request, token| request.header("authorization", token))
                    .body(Bytes::new())
            }
        };
        request.map_err(|e| self.failure(e, false))
    }

    /// The key in a response, and the Unix time at which it expires.
    pub(super) fn parse(
        &self,
        answer: io::Result<(StatusCode, Vec<u8>)>,
    ) -> Result<(Credentials, i64), S3Failure> {
        let (status, body) = answer.map_err(|e| self.failure(e, true))?;
        let xml = XmlDocument::parse(&body).unwrap_or_default();
        if !status.is_success() {
            let code = xml.first("Error/Code").unwrap_or_default();
            let is_transient = status.is_server_error()
                || status == StatusCode::TOO_MANY_REQUESTS
                || ["Throttling", "IDPCommunicationError"].contains(&code);
            let cause = format!("it answered {} {}", status.as_u16(), errors::abbreviate(code));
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
