//! The node's TLS settings and its secret.

use crate::validation::{checked, invalid};
use crate::{Layers, SETTINGS};
use errors::Diagnostic;
use errors::text::trimmed;
use secret::SecretSource;
use std::path::PathBuf;
use tls::Files;

/// Which connections the peer and client ports accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// TLS and plain text, for migrating a running ring to TLS.
    Both,
    /// TLS only. Client certificates are optional.
    Tls,
    /// Mutual TLS: clients must present a certificate.
    ClientCertificates,
}

impl TlsMode {
    /// Parses the value of `--tls`.
    pub fn parse(text: &str) -> Result<TlsMode, String> {
        match text {
            "optional" => Ok(TlsMode::Both),
            "" | "required" => Ok(TlsMode::Tls),
            "mutual" => Ok(TlsMode::ClientCertificates),
            _ => Err(format!("\"{text}\" is not one of optional, required, mutual")),
        }
    }
}

/// The node's TLS configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The CA certificate, and the node's own certificate and key. A node with a secret needs none of them.
    pub files: Files,
    /// The second certificate of the client port, and its key.
    pub public: Files,
    /// The names in the certificate that the node issues from its secret.
    pub names: Vec<String>,
    /// Which connections are accepted.
    pub mode: TlsMode,
}

impl TlsSettings {
    /// `None` if TLS is off.
    pub(crate) fn from_layers(layers: &Layers, has_secret: bool) -> Result<Option<TlsSettings>, Diagnostic> {
        let is_set = |name: &&str| !layers.get(name).0.is_empty();
        let require = |names: &[&str], cause: &str| match names.iter().find(|name| !is_set(name)) {
            Some(name) => Err(invalid(layers, name, format!("{cause}, and this one is missing"))),
            None => Ok(()),
        };
        let settings = TlsSettings {
            files: files(|name| layers.get(name).0.to_owned()),
            public: files(|name| layers.get(&format!("public-{name}")).0.to_owned()),
            names: checked(layers, "tls-names", host_names)?,
            mode: checked(layers, "tls", TlsMode::parse)?,
        };
        if !has_secret && !settings.names.is_empty() {
            return Err(invalid(
                layers,
                "tls-names",
                "only a node with --secret-file issues its own certificate".to_owned(),
            ));
        }
        if !has_secret && settings.files.is_empty() && settings.public.is_empty() && !is_set(&"tls") {
            return Ok(None);
        }
        // A node is both a server and a client of its peers, so it needs all three files.
        if !has_secret || ["cert-file", "key-file"].iter().any(is_set) {
            let cause = "unless the certificate comes from --secret-file, TLS requires --ca-file, --cert-file and --key-file";
            require(&["ca-file", "cert-file", "key-file"], cause)?;
        }
        if !settings.public.is_empty() {
            require(
                &["public-cert-file", "public-key-file"],
                "a second certificate requires --public-cert-file and --public-key-file",
            )?;
        }
        Ok(Some(settings))
    }
}

/// The TLS file paths, given a function that looks up a setting by name.
pub fn files(named: impl Fn(&str) -> String) -> Files {
    let file = |name: &str| Some(named(name)).filter(|f| !f.is_empty()).map(PathBuf::from);
    Files { ca: file("ca-file"), certificate: file("cert-file"), key: file("key-file") }
}

fn host_names(text: &str) -> Result<Vec<String>, String> {
    let names =
        text.split(|c: char| c == ',' || c.is_whitespace()).map(trimmed).filter(|name| !name.is_empty());
    let checked = |name: &str| match tls::is_host_name(name) {
        true => Ok(name.to_owned()),
        false => Err(format!("\"{name}\" is not a host name or an IP address without a port")),
    };
    names.map(net::bare_host).map(checked).collect()
}

/// Where the secret comes from. A secret in any other setting is refused, because errors and the dashboard
/// show those.
pub(crate) fn secret(layers: &Layers) -> Result<Option<SecretSource>, Diagnostic> {
    let mut others = SETTINGS.iter().filter(|setting| setting.name != "secret");
    if let Some(setting) = others.find(|setting| tls::line::contains_secret(layers.get(setting.name).0)) {
        let cause = "it holds the secret itself, which belongs in a file or in KVNODE_SECRET";
        return Err(invalid(layers, setting.name, cause.to_owned()));
    }
    SecretSource::new(layers.get("secret").0, layers.get("secret-file").0)
}
