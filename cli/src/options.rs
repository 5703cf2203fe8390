//! The options that belong to no single command, and the parsers of values that several flags take.

mod trust;

use crate::client_error::diagnose;
use crate::output::Format;
use crate::server_flags::ServerFlags;
use clap::{Args, Parser, ValueEnum};
use config::{CLIENT_PORT, env_value};
use errors::Diagnostic;
use errors::text::{decode, trimmed};
use secret::{LoadedSecrets, SecretSource};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tls::UserCredential;

/// The command line without its command. On its own, it parses the command line of a server.
#[derive(Debug, Parser)]
pub(super) struct Options {
    #[command(flatten)]
    pub(super) server: ServerFlags,
    /// Output format for results and errors [env: KVNODE_OUTPUT] [default: plain]
    #[arg(short, long, global = true, value_enum)]
    pub(super) output: Option<Format>,
    #[command(flatten)]
    pub(super) target: ClientOptions,
}

/// Connection options of client commands. They may come before or after the command.
#[derive(Clone, Debug, Args)]
pub(super) struct ClientOptions {
    /// Client addresses of nodes [env: KVNODE_ENDPOINT]
    /// [default: 127.0.0.1:8000]
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        value_name = "HOST:PORT,...",
        help_heading = "Client",
        value_parser = endpoint
    )]
    pub(super) endpoint: Vec<String>,
    /// Timeout for each operation, including retries
    /// [env: KVNODE_TIMEOUT] [default: 10s, and longer while data flows]
    #[arg(long, global = true, value_name = "TIME", help_heading = "Client",
        value_parser = duration)]
    pub(super) timeout: Option<Duration>,
    /// Token or credential issued by 'kvnode user' [env: KVNODE_TOKEN]
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "Client")]
    pub(super) token: Option<String>,
    /// Read the token from a file, such as a mounted secret, and again when it
    /// changes [env: KVNODE_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Client")]
    token_file: Option<PathBuf>,
    /// Connect to this container's node, or to the node with this process ID,
    /// using the address, certificate and credentials from its own settings
    #[arg(long, global = true, value_name = "PID", require_equals = true, help_heading = "Client")]
    pub(super) local: Option<Option<u32>>,
    /// The CA certificate, client certificate and key.
    #[arg(skip)]
    pub(super) files: tls::Files,
    /// Where the ring's secret is.
    #[arg(skip)]
    pub(super) secret_source: Option<SecretSource>,
    /// The content of `secret_source`, for a command that needs it.
    #[arg(skip)]
    pub(super) secrets: Option<Arc<LoadedSecrets>>,
    /// Whether the output is JSON, so that stderr may have nothing but an error.
    #[arg(skip)]
    pub(super) prints_json: bool,
}

/// Parses a client address with an optional scheme and port. An empty address counts as unset.
pub(super) fn endpoint(text: &str) -> Result<String, String> {
    let address = trimmed(text).trim_end_matches('/');
    let schemes = ["https://", "http://"];
    let scheme = schemes.into_iter().find(|s| address.starts_with(s)).unwrap_or_default();
    let address = address.strip_prefix(scheme).unwrap_or(address);
    if address.is_empty() {
        return Ok(String::new());
    }
    if address.contains('%') {
        return Err(format!(
            "\"{address}\" has an IPv6 zone, which gRPC does not support; use another address of the node"
        ));
    }
    config::host(address, CLIENT_PORT).map(|h| format!("{scheme}{h}"))
}

/// Parses a non-zero duration.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    match config::duration(trimmed(text))? {
        Duration::ZERO => Err("it must be above 0".to_owned()),
        time => Ok(time),
    }
}

/// Parses the environment variable for a flag that was not given.
fn from_env<T>(
    env: &BTreeMap<String, String>,
    name: &'static str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, Diagnostic> {
    let Some(text) = env_value(env, name) else { return Ok(None) };
    parse(text).map(Some).map_err(|cause| {
        let fix = format!("set {name} to a valid value, or unset it; see 'kvnode --help'");
        Diagnostic::new(errors::SETTING_INVALID, format!("the variable {name} is not valid"), cause, fix)
    })
}

/// Reads a file that holds a token, in the encodings that editors and shells save.
pub(super) fn read_token(path: &Path) -> Result<String, Diagnostic> {
    let unusable = |cause: String, fix: &str| {
        Diagnostic::new(
            errors::FILE_UNREADABLE,
            format!("cannot read the token in {}", path.display()),
            cause,
            fix,
        )
    };
    let bytes = std::fs::read(path).map_err(|e| {
        unusable(e.to_string(), "pass a readable file with --token-file FILE (KVNODE_TOKEN_FILE)")
    })?;
    let text = decode(&bytes).map_err(|e| unusable(e.to_string(), e.fix()))?;
    if trimmed(&text).contains('\n') {
        return Err(unusable("the file has several lines".to_owned(), "keep only the token in the file"));
    }
    Ok(text)
}

/// Parses a token or a credential.
pub(super) fn parse_token(text: &str) -> Result<UserCredential, Diagnostic> {
    UserCredential::parse(text).map_err(|cause| {
        let fix = "pass the whole line that 'kvnode user add' or 'kvnode user token' has printed";
        Diagnostic::new(errors::SETTING_INVALID, "cannot use the token", cause, fix)
    })
}

impl Options {
    /// Checks the variables of these options, and fills in the options that no flag has set.
    pub(super) fn fill_from_env(&mut self, env: &BTreeMap<String, String>) -> Result<(), Diagnostic> {
        if self.output.is_none() {
            self.output = from_env(env, "KVNODE_OUTPUT", |text| Format::from_str(text, true))?;
        }
        self.target.fill_from_env(env)
    }
}

impl ClientOptions {
    /// The first of these flags that was given. It must be called before the environment fills in the others.
    pub(super) fn first_flag(&self) -> Option<&'static str> {
        let given = [
            ("endpoint", !self.endpoint.is_empty()),
            ("timeout", self.timeout.is_some()),
            ("token", self.token.is_some()),
            ("token-file", self.token_file.is_some()),
            ("local", self.local.is_some()),
        ];
        given.into_iter().find_map(|(name, is_given)| is_given.then_some(name))
    }

    /// The token file, if it is empty and so has no effect.
    pub(super) fn empty_token_file(&self) -> Option<&PathBuf> {
        self.token_file.as_ref().filter(|_| self.token.is_none())
    }

    /// Fills in options that no flag set from the environment.
    fn fill_from_env(&mut self, env: &BTreeMap<String, String>) -> Result<(), Diagnostic> {
        if self.endpoint.iter().all(String::is_empty) && self.local.is_none() {
            let all = |t: &str| t.split(',').map(endpoint).collect::<Result<Vec<_>, _>>();
            self.endpoint = from_env(env, "KVNODE_ENDPOINT", all)?.unwrap_or_default();
        }
        if self.timeout.is_none() {
            self.timeout = from_env(env, "KVNODE_TIMEOUT", duration)?;
        }
        // Either token flag overrides both variables.
        if self.token.is_none() && self.token_file.is_none() {
            self.token = env_value(env, "KVNODE_TOKEN").map(str::to_owned);
            self.token_file = env_value(env, "KVNODE_TOKEN_FILE").map(PathBuf::from);
        }
        // A token that is given directly overrides the file. `token_file` stays set only if the token is its
        // content, so that the client reads it again when it changes.
        match (&self.token, &self.token_file) {
            (None, Some(path)) => self.token = Some(read_token(path)?),
            _ => self.token_file = None,
        }
        self.token = self.token.take().map(|t| trimmed(&t).to_owned()).filter(|t| !t.is_empty());
        // The token is parsed only to report a malformed one now.
        self.token.as_deref().map(parse_token).transpose()?;
        Ok(())
    }

    /// A client builder for `endpoints` with the configured timeout, certificates and token.
    pub(super) fn client<E: Into<String>>(&self, endpoints: impl IntoIterator<Item = E>) -> client::Builder {
        let builder = self.client_with_secret(endpoints.into_iter().map(Into::into).collect());
        let builder = builder.deadline(self.timeout()).files(self.files.clone());
        // The default timeout grows while data flows, but one that the user has given is strict.
        let builder = self.adapt_to_local(builder).wait_for_transfers(self.timeout.is_none());
        match (&self.token, &self.token_file) {
            (Some(token), Some(path)) => builder.token(token.clone()).token_file(path),
            (Some(token), None) => builder.token(token.clone()),
            (None, _) => builder,
        }
    }

    /// The same options for a call that takes long. `--timeout` still has precedence.
    pub(super) fn with_default_timeout(&self, timeout: Duration) -> ClientOptions {
        ClientOptions { timeout: self.timeout.or(Some(timeout)), ..self.clone() }
    }

    /// Uses this token instead of the given one, and of its file.
    pub(super) fn replace_token(&mut self, token: String) {
        (self.token, self.token_file) = (Some(token), None);
    }

    /// Uses the token in this file instead of the given one.
    pub(super) fn replace_token_file(&mut self, path: PathBuf) -> Result<(), Diagnostic> {
        let token = trimmed(&read_token(&path)?).to_owned();
        parse_token(&token)?;
        (self.token, self.token_file) = (Some(token), Some(path));
        Ok(())
    }

    /// Relaxes TLS for `--local`. A node's certificate rarely names its loopback or pod address. And a node
    /// whose settings have only just been switched to TLS speaks plain text until it is restarted.
    fn adapt_to_local(&self, builder: client::Builder) -> client::Builder {
        let is_local = self.local.is_some();
        builder.danger_skip_host_verification(is_local).falls_back_to_plain(is_local)
    }

    /// A client whose calls all go to one node, even if `endpoint` is a name with several addresses.
    pub(super) async fn connect_node(&self, endpoint: &str) -> Result<client::Client, client::Error> {
        self.client([endpoint]).expand_names(false).route_to_leader(false).connect().await
    }

    /// A client for one command. It calls the given endpoints, and does not discover the other members.
    pub(super) async fn connect(&self) -> Result<client::Client, Diagnostic> {
        self.client(self.endpoints()).route_to_leader(false).connect().await.map_err(diagnose)
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        let given: Vec<String> = self.endpoint.iter().filter(|e| !e.is_empty()).cloned().collect();
        if given.is_empty() { vec!["127.0.0.1:8000".to_owned()] } else { given }
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(10))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_needs_no_port_and_a_wrong_one_is_refused() {
        for (text, expected) in [
            ("10.2.1.3", "10.2.1.3:8000"),
            ("node1:8001", "node1:8001"),
            ("http://node1/", "http://node1:8000"),
            ("https://node1", "https://node1:8000"),
            ("::1", "[::1]:8000"),
            ("[fd00::3]:9000", "[fd00::3]:9000"),
            ("", ""),
        ] {
            assert_eq!(endpoint(text).as_deref(), Ok(expected));
        }
        for wrong in ["10.2.1.3:99999", "node1:http", "a b", "ftp://node1"] {
            assert!(endpoint(wrong).is_err(), "{wrong}");
        }
    }
}
