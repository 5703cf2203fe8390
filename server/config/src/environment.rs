//! Classifies environment variables as settings, misspelt settings, or variables of other software.
//!
//! Other software also uses the `KVNODE_` prefix. Kubernetes and Docker inject variables for each service or
//! linked container whose name starts with `kvnode`, and compose files and packages define their own.
//!
//! Invariants:
//! 1. A name close to a setting's is an error that suggests the setting. No other unknown variable prevents
//!    startup, and neither does a name that is close to one in `NEWER_VARIABLES`.
//! 2. A setting whose value is not UTF-8 is an error. It is never treated as unset.
//!
//! Source: Kubernetes, "Environment variables" of services; Docker, "Legacy container links".

use super::{Origin, SETTINGS, SHARED_SETTINGS};
use crate::paths::check_path;
use errors::text::{shell_word, trimmed};
use errors::{Diagnostic, SETTING_INVALID, VARIABLE_UNKNOWN};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

const PREFIX: &str = "KVNODE_";
/// Variables that the command line reads but that are not server settings.
const OTHER_VARIABLES: &[&str] = &[
    "KVNODE_CONFIG",
    "KVNODE_ENDPOINT",
    "KVNODE_OUTPUT",
    "KVNODE_TIMEOUT",
    "KVNODE_TOKEN",
    "KVNODE_TOKEN_FILE",
];
/// Variables that were added after 0.3. A similar name is no error, because a node that ran with it before
/// the variable existed must still start.
const NEWER_VARIABLES: &[&str] = &[
    "KVNODE_BACKUP_CONTINUOUS",
    "KVNODE_BACKUP_EVERY",
    "KVNODE_BACKUP_TO",
    "KVNODE_CONSUL_REQUEST_BYTES_MAX",
    "KVNODE_DNS_RECURSOR",
    "KVNODE_DNS_RECURSOR_CLIENTS",
    "KVNODE_ETCD_TXN_OPS_MAX",
    "KVNODE_PUBLIC_CERT_FILE",
    "KVNODE_PUBLIC_KEY_FILE",
    "KVNODE_RING_NAME",
    "KVNODE_ROOT_TOKEN",
    "KVNODE_ROOT_TOKEN_FILE",
    "KVNODE_SECRET",
    "KVNODE_SECRET_FILE",
    "KVNODE_STANDBY_OF",
    "KVNODE_STANDBY_RING",
    "KVNODE_TLS_NAMES",
];
/// Defaults set by a container image. They apply only if no flag, variable or file key sets the value.
const IMAGE_VARIABLES: [(&str, &str); 3] = [
    ("listen", "KVNODE_DEFAULT_LISTEN"),
    ("http-listen", "KVNODE_DEFAULT_HTTP_LISTEN"),
    ("data-dir", "KVNODE_DEFAULT_DATA_DIR"),
];
/// Prefixes of the `..._PORT` values that platforms inject. A user would write a number there.
const PLATFORM_VALUES: [&str; 3] = ["tcp://", "udp://", "sctp://"];
/// First or last words of the variables that compose files, packages and service units define for themselves.
const FOREIGN_WORDS: &str = "IMAGE TAG VERSION REGISTRY REPO REPOSITORY DIGEST BUILD COMMIT REVISION RELEASE NAME NAMESPACE \
    CONTAINER POD PROJECT STACK SERVICE NETWORK SUBNET VOLUME HOME DIR PATH BIN BINARY PROGRAM USER GROUP \
    UID GID OPTS OPTIONS ARGS FLAGS ENV ENVIRONMENT PID PIDFILE";

/// Every documented variable.
fn known_variables() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().flat_map(|s| s.env.iter().copied()).chain(OTHER_VARIABLES.iter().copied())
}

/// Reads the process environment. A kvnode variable that is not UTF-8 is an error.
pub fn environment() -> Result<BTreeMap<String, String>, Diagnostic> {
    from_os(std::env::vars_os())
}

fn from_os(
    vars: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<BTreeMap<String, String>, Diagnostic> {
    let mut all = BTreeMap::new();
    for (name, value) in vars {
        let Ok(name) = name.into_string() else { continue };
        match value.into_string() {
            Ok(value) => {
                all.insert(name, value);
            }
            Err(value) if known_variables().any(|k| k == name) => {
                let is_hidden = ["_SECRET", "_TOKEN", "_COOKIE"].iter().any(|end| name.ends_with(end));
                let shown = if is_hidden { String::new() } else { format!(" {value:?}") };
                return Err(Diagnostic::new(
                    SETTING_INVALID,
                    format!("the value of {name} is not UTF-8"),
                    format!("its value{shown} contains an invalid byte"),
                    format!("retype {name}; copy and paste can bring in characters of another encoding"),
                ));
            }
            Err(_) => {}
        }
    }
    Ok(all)
}

/// The trimmed value of a variable, or `None` if it is unset or empty.
pub fn env_value<'a>(env: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    env.get(name).map(|v| trimmed(v)).filter(|v| !v.is_empty())
}

/// The container image's default for a setting that has no value. `is_emptied` says that the user has given
/// the setting an empty value.
pub(super) fn image_default(
    setting: &str,
    is_emptied: bool,
    env: &BTreeMap<String, String>,
) -> Option<(String, Origin)> {
    let (_, name) = IMAGE_VARIABLES.iter().find(|(s, _)| *s == setting)?;
    let value = env_value(env, name)?;
    // Without a volume, the files would vanish with the container. An empty setting asks for a memory-only
    // node.
    if setting == "data-dir" && (is_emptied || !platform::is_mount_point(Path::new(value))) {
        return None;
    }
    Some((value.to_owned(), Origin::Env(name)))
}

/// Whether Kubernetes or Docker injected the variable for a service or linked container.
fn is_platform_variable(name: &str, value: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    // ..._PORT_8000_TCP, ..._PORT_8000_TCP_ADDR and so on.
    let is_of_port = |w: &[&str]| match w {
        ["PORT", number, protocol] => {
            number.parse::<u16>().is_ok() && ["TCP", "UDP", "SCTP"].contains(protocol)
        }
        _ => false,
    };
    // Compose files also use KVNODE_PORT=8000 for the port that they publish.
    let is_port = name.ends_with("_PORT")
        && (name == "KVNODE_PORT" || PLATFORM_VALUES.iter().any(|p| value.starts_with(p)));
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_ENV_")
        || is_port
        || words.windows(3).any(is_of_port)
}

/// Rejects misspelt settings. Returns a warning for each other unknown variable that may have been intended
/// for kvnode.
pub fn check_variables(env: &BTreeMap<String, String>) -> Result<Vec<String>, Diagnostic> {
    let mut warnings = Vec::new();
    for (name, value) in env {
        let Some(rest) = name.strip_prefix(PREFIX) else {
            warnings.extend(unprefixed_typo_warning(name));
            continue;
        };
        let is_of_image = IMAGE_VARIABLES.iter().any(|(_, v)| v == name);
        if is_of_image || known_variables().any(|k| k == name) || is_platform_variable(name, value) {
            continue;
        }
        // KVNODE_USER belongs to other software, although it is close to KVNODE_USERS.
        let is_of_others = FOREIGN_WORDS.split(' ').any(|word| word == rest);
        if !is_of_others && let Some(near) = closest_variable(rest) {
            return Err(Diagnostic::new(
                VARIABLE_UNKNOWN,
                format!("unknown environment variable {name}"),
                "no setting uses this variable",
                format!("did you mean {near}? Otherwise: unset {}", shell_word(name)),
            ));
        }
        // A name that begins or ends with a foreign word does not even get a warning.
        let words = || rest.split('_');
        if ![words().next(), words().next_back()]
            .into_iter()
            .flatten()
            .any(|w| FOREIGN_WORDS.split(' ').any(|o| o == w))
        {
            warnings
                .push(format!("{name} is not a setting and is ignored; 'kvnode --help' lists the variables"));
        }
    }
    Ok(warnings)
}

/// Like [`check_variables`], for client commands: a misspelt server variable does not stop them.
pub fn check_client_variables(env: &BTreeMap<String, String>) -> Result<(), Diagnostic> {
    check_client_paths(env)?;
    let is_of_server =
        |near| SETTINGS.iter().any(|s| s.env.contains(&near) && !SHARED_SETTINGS.contains(&s.name));
    let is_ours = |name: &str| {
        name.strip_prefix(PREFIX).and_then(closest_variable).is_some_and(|near| !is_of_server(near))
    };
    let ours = env.iter().filter(|(name, _)| is_ours(name)).map(|(k, v)| (k.clone(), v.clone())).collect();
    check_variables(&ours).map(drop)
}

/// Checks the paths that a client command takes from its environment.
fn check_client_paths(env: &BTreeMap<String, String>) -> Result<(), Diagnostic> {
    let shared =
        SETTINGS.iter().filter(|setting| setting.is_path() && SHARED_SETTINGS.contains(&setting.name));
    let mut names = shared.flat_map(|setting| setting.env).chain(&["KVNODE_TOKEN_FILE"]);
    names.try_for_each(|name| check_path(Path::new(env_value(env, name).unwrap_or_default()), name))
}

/// `LISTEN_ADDRESS` and `JOIN_IP` have no prefix, so a similar name may belong to another program and only
/// gets a warning.
fn unprefixed_typo_warning(name: &str) -> Option<String> {
    let short = known_variables().filter(|k| !k.starts_with(PREFIX) && *k != "RUST_LOG");
    let upper = name.to_ascii_uppercase();
    let near = short.filter(|k| *k != name).find(|k| strsim::osa_distance(&upper, k) <= k.len() / 6)?;
    Some(format!("{name} is not a setting and is ignored; did you mean {near}?"))
}

/// The known variable closest to `rest`, a name without its `KVNODE_` prefix.
fn closest_variable(rest: &str) -> Option<&'static str> {
    let words = |t: &str| t.split('_').filter(|w| !w.is_empty()).map(str::to_owned).collect::<Vec<_>>();
    let (rest, given) = (rest.to_ascii_uppercase(), words(&rest.to_ascii_uppercase()));
    // The Erlang settings end in words as common as NAME and USER, so only a name that mentions Erlang is
    // close to them.
    let is_candidate =
        |k: &&str| !NEWER_VARIABLES.contains(k) && (!k.contains("ERLANG") || rest.contains("ERL"));
    let ours = || known_variables().filter(is_candidate).filter_map(|k| Some((k, k.strip_prefix(PREFIX)?)));
    let joined = |t: &str| t.replace('_', "");
    let by_letters = ours()
        .map(|(k, own)| (strsim::osa_distance(&joined(&rest), &joined(own)), own.len(), k))
        .filter(|(distance, length, _)| *distance <= (length / 3).min(3))
        .min()
        .map(|(_, _, k)| k);
    by_letters.or_else(|| {
        // Match by words: LOG_LEVEL suggests LOG, HTTP_PORT suggests HTTP_LISTEN, and REPLICATION suggests
        // REPLICATION_FACTOR. Prefer the most shared words, then a name with no other words, then the first.
        let shared = |own: &[String]| own.iter().filter(|w| given.contains(w)).count();
        let near = ours().filter_map(|(k, own)| {
            let (own, n) = (words(own), shared(&words(own)));
            (n > 0 && (2 * n >= own.len() || n == given.len())).then_some(((n, n == own.len()), k))
        });
        near.reduce(|best, next| if next.0 > best.0 { next } else { best }).map(|(_, k)| k)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStringExt;

    fn one(name: &str, value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), value.to_owned())])
    }

    /// The variables that Kubernetes injects for a service, and Docker for a linked container.
    fn of_service(name: &str) -> BTreeMap<String, String> {
        let at = "tcp://10.96.0.7:8000";
        [
            ("SERVICE_HOST", "10.96.0.7"),
            ("SERVICE_PORT", "8000"),
            ("SERVICE_PORT_HTTP_LISTEN", "8000"),
            ("PORT", at),
            ("PORT_8000_TCP", at),
            ("PORT_8000_TCP_PROTO", "tcp"),
            ("PORT_8000_TCP_PORT", "8000"),
            ("PORT_8000_TCP_ADDR", "10.96.0.7"),
            ("PORT_53_UDP", "udp://10.96.0.7:53"),
            ("NAME", "/web/kvnode"),
            ("ENV_PATH", "/bin"),
        ]
        .into_iter()
        .filter(|(end, _)| name == "KVNODE" || !["NAME", "ENV_PATH"].contains(end))
        .map(|(end, value)| (format!("{name}_{end}"), value.to_owned()))
        .collect()
    }

    #[test]
    fn the_variable_that_names_the_commit_of_a_build_is_ignored() {
        let env = one("KVNODE_BUILD_COMMIT", "0123abcd");
        assert_eq!((check_variables(&env), check_client_variables(&env)), (Ok(Vec::new()), Ok(())));
    }

    #[test]
    fn platform_service_variables_are_ignored_for_any_service_name() {
        for name in [
            "KVNODE",
            "KVNODE_CLIENT",
            "KVNODE_HTTP",
            "KVNODE_0",
            "KVNODE_HEADLESS",
            "KVNODE_LISTEN",
            "KVNODE_JOIN",
            "KVNODE_LOG",
            "KVNODE_CONFIG",
            "KVNODE_PORT",
            "KVNODE_SERVICE",
            "MY_KVNODE",
            "LISTEN_ADDRESS",
            "JOIN_IP",
        ] {
            assert_eq!(check_variables(&of_service(name)), Ok(Vec::new()), "{name}");
        }
    }

    #[test]
    fn no_known_variable_is_mistaken_for_a_platform_variable() {
        for name in known_variables() {
            assert!(!is_platform_variable(name, "tcp://10.96.0.7:8000"), "{name}");
        }
    }

    #[test]
    fn a_misspelt_setting_is_an_error_with_the_right_name() {
        for (wrong, right) in [
            ("KVNODE_LISTN", "KVNODE_LISTEN"),
            ("KVNODE_LISEN", "KVNODE_LISTEN"),
            ("KVNODE_JION", "KVNODE_JOIN"),
            ("KVNODE_listen", "KVNODE_LISTEN"),
            ("KVNODE_LOG_LEVEL", "KVNODE_LOG"),
            ("KVNODE_MAXMEMORY", "KVNODE_MAX_MEMORY"),
            ("KVNODE_MEMORY_MAX", "KVNODE_MAX_MEMORY"),
            ("KVNODE_MEMORY", "KVNODE_MAX_MEMORY"),
            ("KVNODE_REPLICATION", "KVNODE_REPLICATION_FACTOR"),
            ("KVNODE_REPLICATON_FACTOR", "KVNODE_REPLICATION_FACTOR"),
            ("KVNODE_HTTP_PORT", "KVNODE_HTTP_LISTEN"),
            ("KVNODE_ENDPOINTS", "KVNODE_ENDPOINT"),
            ("KVNODE_CONFIG_FILE", "KVNODE_CONFIG"),
            ("KVNODE_ERLANG_COKIE", "KVNODE_ERLANG_COOKIE"),
            ("KVNODE_JOIN_TIMOUT", "KVNODE_JOIN_TIMEOUT"),
        ] {
            let bad = check_variables(&one(wrong, "8080")).expect_err(wrong);
            assert_eq!(bad.code, VARIABLE_UNKNOWN);
            assert!(bad.message.contains(wrong) && bad.fix.contains(&format!("{right}?")), "{bad}");
        }
    }

    #[test]
    fn client_commands_check_only_client_variables() {
        for of_server in ["KVNODE_HTTP_PORT", "KVNODE_MEMORY", "KVNODE_LISTN"] {
            assert_eq!(check_client_variables(&one(of_server, "8000")), Ok(()), "{of_server}");
        }
        for own in ["KVNODE_ENDPOINTS", "KVNODE_TIMOUT", "KVNODE_CA_FIL"] {
            assert!(check_client_variables(&one(own, "8000")).is_err(), "{own}");
        }
    }

    #[test]
    fn unrelated_variables_do_not_prevent_startup() {
        for of_others in
            ["IMAGE", "TAG", "IMAGE_TAG", "VERSION", "HOME", "OPTS", "USER", "RELEASE", "POD_NAME", "PORT"]
        {
            assert_eq!(
                check_variables(&one(&format!("KVNODE_{of_others}"), "8000")),
                Ok(Vec::new()),
                "{of_others}"
            );
        }
        let warnings = check_variables(&one("KVNODE_BACKUP_BUCKET", "s3://x")).expect("starts");
        assert!(warnings.len() == 1 && warnings[0].contains("KVNODE_BACKUP_BUCKET"), "{warnings:?}");
        for (wrong, right) in
            [("LISTEN_ADRESS", "LISTEN_ADDRESS"), ("join_ip", "JOIN_IP"), ("JOIN_IPS", "JOIN_IP")]
        {
            let warnings = check_variables(&one(wrong, "10.2.1.3")).expect("starts");
            assert!(warnings.len() == 1 && warnings[0].ends_with(&format!("{right}?")), "{warnings:?}");
        }
        assert_eq!(check_variables(&one("PATH", "/bin")), Ok(Vec::new()));
    }

    #[test]
    fn names_close_to_a_newer_setting_do_not_prevent_startup() {
        for name in ["KVNODE_NODE_NAME", "KVNODE_RING", "KVNODE_RING_SIZE"] {
            assert!(check_variables(&one(name, "a")).is_ok(), "{name}");
        }
    }

    #[test]
    fn a_non_utf_8_setting_is_an_error() {
        let os = |name: &str, value: &[u8]| [(OsString::from(name), OsString::from_vec(value.to_vec()))];
        let bad = from_os(os("JOIN_IP", b"10.2.1.3\xa0")).expect_err("refused");
        assert!(bad.message.contains("JOIN_IP") && bad.cause.contains("10.2.1.3\\xA0"), "{bad}");
        assert!(from_os(os("PS1", b"\xff")).expect("not a kvnode variable").is_empty());
    }
}
