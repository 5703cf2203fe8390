//! Classifies environment variables as settings, misspelt settings, or variables of other software.
//!
//! Other software also uses the `KVNODE_` prefix. Kubernetes and Docker inject variables for each service or
//! linked container whose name starts with `kvnode`, and compose files and packages define their own.
//!
//! Invariants:
//! 1. A name close to a setting's is an error that suggests the setting. No other unknown variable prevents
//!    startup.
//! 2. A setting whose value is not UTF-8 is an error. It is never treated as unset.
//!
//! Source: Kubernetes, "Environment variables" of services; Docker, "Legacy container links".

use super::{Origin, SETTINGS, SHARED};
use crate::error::{Report, SETTING_INVALID, VARIABLE_UNKNOWN};
use crate::text::trimmed;
use std::collections::BTreeMap;
use std::ffi::OsString;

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
/// Defaults set by a container image. They apply only if no flag, variable or file key sets the value.
const IMAGE_VARIABLES: [(&str, &str); 2] =
    [("listen", "KVNODE_DEFAULT_LISTEN"), ("http-listen", "KVNODE_DEFAULT_HTTP_LISTEN")];
/// Prefixes of the `..._PORT` values that platforms inject. A user would write a number there.
const PLATFORM_VALUES: [&str; 3] = ["tcp://", "udp://", "sctp://"];
/// First or last words of the variables that compose files, packages and service units define for themselves.
const WORDS_OF_OTHERS: &str = "IMAGE TAG VERSION REGISTRY REPO REPOSITORY DIGEST BUILD COMMIT REVISION RELEASE NAME NAMESPACE \
    CONTAINER POD PROJECT STACK SERVICE NETWORK SUBNET VOLUME HOME DIR PATH BIN BINARY USER GROUP \
    UID GID OPTS OPTIONS ARGS FLAGS ENV ENVIRONMENT PID PIDFILE";

/// Every documented variable.
fn known() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().flat_map(|s| s.env.iter().copied()).chain(OTHER_VARIABLES.iter().copied())
}

/// Reads the process environment. A kvnode variable that is not UTF-8 is an error.
pub fn environment() -> Result<BTreeMap<String, String>, Report> {
    from_os(std::env::vars_os())
}

fn from_os(vars: impl IntoIterator<Item = (OsString, OsString)>) -> Result<BTreeMap<String, String>, Report> {
    let mut all = BTreeMap::new();
    for (name, value) in vars {
        let Ok(name) = name.into_string() else { continue };
        match value.into_string() {
            Ok(value) => {
                all.insert(name, value);
            }
            Err(value) if known().any(|k| k == name) => {
                return Err(Report::new(
                    SETTING_INVALID,
                    format!("the value of {name} is not UTF-8"),
                    format!("its value {value:?} contains an invalid byte"),
                    format!("retype {name}; copy and paste can bring in characters of another encoding"),
                ));
            }
            Err(_) => {}
        }
    }
    Ok(all)
}

/// The trimmed value of a variable, or `None` if it is unset or empty.
pub fn said<'a>(env: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    env.get(name).map(|v| trimmed(v)).filter(|v| !v.is_empty())
}

/// The container image's default for a setting.
pub(super) fn of_image(setting: &str, env: &BTreeMap<String, String>) -> Option<(String, Origin)> {
    let (_, name) = IMAGE_VARIABLES.iter().find(|(s, _)| *s == setting)?;
    said(env, name).map(|v| (v.to_owned(), Origin::Env(name)))
}

/// Whether Kubernetes or Docker injected the variable for a service or linked container.
fn is_of_platform(name: &str, value: &str) -> bool {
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
pub fn check_variables(env: &BTreeMap<String, String>) -> Result<Vec<String>, Report> {
    let mut remarks = Vec::new();
    for (name, value) in env {
        let Some(rest) = name.strip_prefix(PREFIX) else {
            remarks.extend(unprefixed(name));
            continue;
        };
        let is_of_image = IMAGE_VARIABLES.iter().any(|(_, v)| v == name);
        if is_of_image || known().any(|k| k == name) || is_of_platform(name, value) {
            continue;
        }
        // KVNODE_USER belongs to other software, although it is close to KVNODE_USERS.
        let is_of_others = WORDS_OF_OTHERS.split(' ').any(|word| word == rest);
        if !is_of_others && let Some(near) = meant(rest) {
            return Err(Report::new(
                VARIABLE_UNKNOWN,
                format!("unknown environment variable {name}"),
                "no setting uses this variable",
                format!("did you mean {near}? Otherwise: unset {name}"),
            ));
        }
        let words = || rest.split('_');
        if ![words().next(), words().next_back()]
            .into_iter()
            .flatten()
            .any(|w| WORDS_OF_OTHERS.split(' ').any(|o| o == w))
        {
            remarks.push(format!(
                "{name} is not a setting and is ignored; 'kvnode --help' lists the variables"
            ));
        }
    }
    Ok(remarks)
}

/// Like [`check_variables`], for client commands: a misspelt server variable does not stop them.
pub fn check_variables_of_commands(env: &BTreeMap<String, String>) -> Result<(), Report> {
    let is_of_server = |near| SETTINGS.iter().any(|s| s.env.contains(&near) && !SHARED.contains(&s.name));
    let is_ours =
        |name: &str| name.strip_prefix(PREFIX).and_then(meant).is_some_and(|near| !is_of_server(near));
    let ours = env.iter().filter(|(name, _)| is_ours(name)).map(|(k, v)| (k.clone(), v.clone())).collect();
    check_variables(&ours).map(drop)
}

/// `LISTEN_ADDRESS` and `JOIN_IP` have no prefix, so a similar name may belong to another program and only
/// gets a warning.
fn unprefixed(name: &str) -> Option<String> {
    let short = known().filter(|k| !k.starts_with(PREFIX) && *k != "RUST_LOG");
    let upper = name.to_ascii_uppercase();
    let near = short.filter(|k| *k != name).find(|k| strsim::osa_distance(&upper, k) <= k.len() / 6)?;
    Some(format!("{name} is not a setting and is ignored; did you mean {near}?"))
}

/// The known variable closest to `rest`, a name without its `KVNODE_` prefix.
fn meant(rest: &str) -> Option<&'static str> {
    let words = |t: &str| t.split('_').filter(|w| !w.is_empty()).map(str::to_owned).collect::<Vec<_>>();
    let (rest, given) = (rest.to_ascii_uppercase(), words(&rest.to_ascii_uppercase()));
    let ours = || known().filter_map(|k| Some((k, k.strip_prefix(PREFIX)?)));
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
    fn variables_of_services_are_those_of_others_whatever_the_service_is_called() {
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
    fn no_platform_makes_a_variable_of_ours() {
        for name in known() {
            assert!(!is_of_platform(name, "tcp://10.96.0.7:8000"), "{name}");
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
            ("KVNODE_JOIN_TIMOUT", "KVNODE_JOIN_TIMEOUT"),
        ] {
            let bad = check_variables(&one(wrong, "8080")).expect_err(wrong);
            assert_eq!(bad.code, VARIABLE_UNKNOWN);
            assert!(bad.message.contains(wrong) && bad.fix.contains(&format!("{right}?")), "{bad}");
        }
    }

    #[test]
    fn a_command_minds_its_own_variables_only() {
        for of_server in ["KVNODE_HTTP_PORT", "KVNODE_MEMORY", "KVNODE_LISTN"] {
            assert_eq!(check_variables_of_commands(&one(of_server, "8000")), Ok(()), "{of_server}");
        }
        for own in ["KVNODE_ENDPOINTS", "KVNODE_TIMOUT", "KVNODE_CA_FIL"] {
            assert!(check_variables_of_commands(&one(own, "8000")).is_err(), "{own}");
        }
    }

    #[test]
    fn what_is_close_to_no_setting_keeps_nobody_from_starting() {
        for of_others in
            ["IMAGE", "TAG", "IMAGE_TAG", "VERSION", "HOME", "OPTS", "USER", "RELEASE", "POD_NAME", "PORT"]
        {
            assert_eq!(
                check_variables(&one(&format!("KVNODE_{of_others}"), "8000")),
                Ok(Vec::new()),
                "{of_others}"
            );
        }
        let remarks = check_variables(&one("KVNODE_BACKUP_BUCKET", "s3://x")).expect("starts");
        assert!(remarks.len() == 1 && remarks[0].contains("KVNODE_BACKUP_BUCKET"), "{remarks:?}");
        for (wrong, right) in
            [("LISTEN_ADRESS", "LISTEN_ADDRESS"), ("join_ip", "JOIN_IP"), ("JOIN_IPS", "JOIN_IP")]
        {
            let remarks = check_variables(&one(wrong, "10.2.1.3")).expect("starts");
            assert!(remarks.len() == 1 && remarks[0].ends_with(&format!("{right}?")), "{remarks:?}");
        }
        assert_eq!(check_variables(&one("PATH", "/bin")), Ok(Vec::new()));
    }

    #[test]
    fn a_setting_that_is_not_utf_8_is_an_error_and_no_unset_one() {
        let os = |name: &str, value: &[u8]| [(OsString::from(name), OsString::from_vec(value.to_vec()))];
        let bad = from_os(os("JOIN_IP", b"10.2.1.3\xa0")).expect_err("refused");
        assert!(bad.message.contains("JOIN_IP") && bad.cause.contains("10.2.1.3\\xA0"), "{bad}");
        assert!(from_os(os("PS1", b"\xff")).expect("not a kvnode variable").is_empty());
    }
}
