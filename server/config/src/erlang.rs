//! The settings of the Erlang interface.

use crate::validation::{checked, invalid};
use crate::{ERLANG_PORT, Layers, parse};
use core::fmt;
use errors::text::{decode, trimmed};
use errors::{Diagnostic, FILE_UNREADABLE, SETTING_INVALID};
use std::net::SocketAddr;
use std::path::PathBuf;

/// The cookie of Scalaris' clients. It is in Scalaris' sources, so it protects nothing.
const DEFAULT_COOKIE: &str = "chocolate chip cookie";
/// Names and cookies are atoms.
const ATOM_BYTES_MAX: usize = 255;
/// The longest part of a node name before the `@`, which Erlang calls the alive name. It leaves room for any
/// IP address as the host.
const ALIVE_BYTES_MAX: usize = 200;

/// The secret that Erlang clients must know. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Cookie(String);

impl Cookie {
    /// The secret.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it is Scalaris' public default.
    pub fn is_default(&self) -> bool {
        self.0 == DEFAULT_COOKIE
    }

    /// Accepts only printable ASCII, because Java and Erlang would encode other characters differently.
    fn parse(text: &str) -> Result<Cookie, String> {
        let is_valid =
            (1..=ATOM_BYTES_MAX).contains(&text.len()) && text.bytes().all(|b| matches!(b, b' '..=b'~'));
        is_valid
            .then(|| Cookie(text.to_owned()))
            .ok_or(format!("a cookie has 1 to {ATOM_BYTES_MAX} printable ASCII characters"))
    }
}

impl fmt::Debug for Cookie {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cookie(hidden)")
    }
}

/// Where the cookie comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
enum CookieSource {
    Given(Cookie),
    File(PathBuf),
}

/// The configuration of the Erlang interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErlangSettings {
    /// The address to bind.
    pub listen: SocketAddr,
    /// The node's name, with or without a host.
    pub name: String,
    /// The port of epmd; `None` if the node neither serves nor uses it.
    pub epmd_port: Option<u16>,
    /// The user whose permissions the cookie has. It is set exactly if the node requires a login.
    pub user: Option<String>,
    cookie: CookieSource,
    /// Whether the node has users or TLS, which the default cookie would bypass.
    is_secured: bool,
}

impl ErlangSettings {
    /// `None` if the interface is off.
    pub(crate) fn from_layers(layers: &Layers, has_tls: bool) -> Result<Option<ErlangSettings>, Diagnostic> {
        let given = |name| Some(layers.get(name).0).filter(|text| !text.is_empty());
        if given("erlang-listen").is_none() {
            return Ok(None);
        }
        let cookie = match (given("erlang-cookie"), given("erlang-cookie-file")) {
            (Some(_), Some(_)) => {
                return Err(invalid(layers, "erlang-cookie", "--erlang-cookie-file is also set".into()));
            }
            (Some(_), None) => CookieSource::Given(checked(layers, "erlang-cookie", Cookie::parse)?),
            (None, Some(path)) => CookieSource::File(path.into()),
            (None, None) => CookieSource::Given(Cookie(DEFAULT_COOKIE.to_owned())),
        };
        let user = given("erlang-user").map(str::to_owned);
        // `--erlang-user` must be set exactly if one of these settings makes the node require a login.
        if user.is_some()
            != ["users", "root-token", "root-token-file", "secret", "secret-file"]
                .into_iter()
                .any(|name| given(name).is_some())
        {
            let cause = match user {
                Some(_) => {
                    "there is no users file (--users) and no root token, so Erlang clients would have full access"
                }
                None => {
                    "with a secret, --users or a root token, it must name the user whose permissions Erlang clients have"
                }
            };
            return Err(invalid(layers, "erlang-user", cause.to_owned()));
        }
        let port = |text: &str| text.parse::<u16>().map_err(|_| format!("\"{text}\" is not a port"));
        let settings = ErlangSettings {
            listen: checked(layers, "erlang-listen", |text| parse::socket_addr(text, ERLANG_PORT))?,
            name: checked(layers, "erlang-name", node_name)?,
            epmd_port: Some(checked(layers, "erlang-epmd", port)?).filter(|port| *port != 0),
            is_secured: has_tls || user.is_some(),
            user,
            cookie,
        };
        // Refuse the default cookie already now. A cookie file is read only when the node starts.
        if let CookieSource::Given(_) = settings.cookie {
            settings.cookie()?;
        }
        Ok(Some(settings))
    }

    /// The cookie, which may be in a file. A node with users or TLS refuses the default one.
    pub fn cookie(&self) -> Result<Cookie, Diagnostic> {
        let cookie = match &self.cookie {
            CookieSource::Given(cookie) => cookie.clone(),
            CookieSource::File(path) => {
                let bytes = std::fs::read(path).map_err(|e| e.to_string());
                let cookie =
                    bytes.and_then(|b| Cookie::parse(trimmed(&decode(&b).map_err(|e| e.to_string())?)));
                cookie.map_err(|cause| {
                    let fix = "pass a readable file with one line with --erlang-cookie-file (KVNODE_ERLANG_COOKIE_FILE)";
                    Diagnostic::new(FILE_UNREADABLE, format!("cannot use the cookie file {}", path.display()), cause, fix)
                })?
            }
        };
        if self.is_secured && cookie.is_default() {
            return Err(Diagnostic::new(
                SETTING_INVALID,
                "a node with users or TLS refuses the default Erlang cookie",
                "that cookie is public, so anyone who can reach --erlang-listen could read and write",
                "put a long random secret into a file, and set --erlang-cookie-file (KVNODE_ERLANG_COOKIE_FILE)",
            ));
        }
        Ok(cookie)
    }
}

fn node_name(text: &str) -> Result<String, String> {
    let consists_of = |part: &str, others: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
    };
    // A name without a host is checked with a valid stand-in.
    let (alive, host) = text.split_once('@').unwrap_or((text, "host"));
    if consists_of(alive, "_-")
        && consists_of(host, "_-.:")
        && alive.len() <= ALIVE_BYTES_MAX
        && text.len() <= ATOM_BYTES_MAX
    {
        return Ok(text.to_owned());
    }
    Err(format!("\"{text}\" is not NAME or NAME@HOST, with a NAME of letters, digits, _ and -"))
}
