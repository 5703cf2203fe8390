//! Parses the log filter, accepting the level names of other logging systems.
//!
//! Invariants:
//! 1. An unknown level is an error with a suggestion. It never becomes a filter that silences all output.
//! 2. If the filter names only some modules, errors from all others are still logged.
//!
//! Source: tracing-subscriber, `EnvFilter`, for the syntax; syslog(3) and others for names of levels.

use crate::suggestion;
use errors::text::trimmed;

/// The crates of the server. In a filter, `kvnode` stands for all of them.
const SERVER_CRATES: [&str; 15] = [
    "auth",
    "telemetry",
    "storage",
    "runtime",
    "service",
    "registrar",
    "http_server",
    "grpc",
    "etcd",
    "scalaris",
    "dns",
    "dns_server",
    "consul",
    "erlang",
    "dashboard",
];
/// The other names in filters that refer to this program.
const OTHER_CRATES: [&str; 13] = [
    "kvnode", "base", "config", "errors", "cli", "dht", "messages", "ring", "paxos", "store", "proto",
    "client", "jsonrpc",
];
/// Filter targets that are not named after the crate or module that they select, each with the real path.
const ALIASES: [(&str, &str); 7] = [
    ("kvnode::access", "auth"),
    ("kvnode::http", "http_server"),
    ("kvnode::http", "service::readiness"),
    ("kvnode::jsonrpc", "scalaris"),
    ("kvnode::secure", "runtime::node_tls"),
    ("base::signals", "runtime::signals"),
    ("base", "runtime::signals"),
];
/// The names in `SERVER_CRATES` that are modules, each with the crate that contains it.
const NESTED: [(&str, &str); 2] = [("registrar", "consul"), ("erlang", "scalaris")];

/// The crates of this program.
pub fn own_crates() -> impl Iterator<Item = &'static str> {
    OTHER_CRATES.into_iter().chain(SERVER_CRATES)
}

/// The logging configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSettings {
    /// A level or per-module levels, as returned by [`filter`].
    pub filter: String,
    /// Warnings to log at startup.
    pub warnings: Vec<String>,
}

/// The target of the startup line, which is logged at every level except `off`.
pub const STARTUP_TARGET: &str = "kvnode::start";

/// Accepted level names and the levels they map to. The numbers are those of `RUST_LOG`.
const LEVELS: &[(&str, &str)] = &[
    ("off", "off"),
    ("none", "off"),
    ("0", "off"),
    ("error", "error"),
    ("err", "error"),
    ("errors", "error"),
    ("fatal", "error"),
    ("severe", "error"),
    ("critical", "error"),
    ("crit", "error"),
    ("alert", "error"),
    ("emergency", "error"),
    ("emerg", "error"),
    ("panic", "error"),
    ("1", "error"),
    ("warning", "warn"),
    ("warn", "warn"),
    ("warnings", "warn"),
    ("2", "warn"),
    ("info", "info"),
    ("information", "info"),
    ("informational", "info"),
    ("notice", "info"),
    ("3", "info"),
    ("debug", "debug"),
    ("dbg", "debug"),
    ("4", "debug"),
    ("trace", "trace"),
    ("5", "trace"),
];
/// Names for verbose logging that mean different levels in different systems.
const AMBIGUOUS_LEVELS: &[&str] = &["verbose", "all", "fine", "finer", "finest", "full"];

fn level(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    LEVELS.iter().find(|(name, _)| *name == word).map(|(_, level)| *level)
}

fn unknown_level_error(word: &str) -> String {
    let near = match word.to_ascii_lowercase().as_str() {
        w if AMBIGUOUS_LEVELS.contains(&w) => Some("debug"),
        w => suggestion(w, LEVELS.iter().map(|(name, _)| *name)).and_then(level),
    };
    let hint = near.map_or_else(|| "use".to_owned(), |n| format!("did you mean {n}? Use"));
    format!("\"{word}\" is not a log level; {hint} error, warn, info, debug, trace or off")
}

/// Splits a filter at the commas outside a span's `[...]`.
fn directives(text: &str) -> Vec<&str> {
    let (mut parts, mut begin, mut depth) = (Vec::new(), 0, 0u32);
    for (i, c) in text.char_indices() {
        match c {
            '[' | '{' => depth += 1,
            ']' | '}' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                parts.extend(text.get(begin..i));
                begin = i + 1;
            }
            _ => {}
        }
    }
    parts.extend(text.get(begin..));
    parts.into_iter().map(trimmed).filter(|p| !p.is_empty()).collect()
}

/// Normalizes a filter to the syntax of `Targets`. Span filters are dropped, since this program has no spans.
/// For example, `WARNING,dht=dbg` becomes `warn,dht=debug,kvnode::start=info`. If other programs read the
/// same value (`is_shared`, for `RUST_LOG`), unknown module names are accepted.
pub fn filter(text: &str, is_shared: bool) -> Result<String, String> {
    let (mut default_level, mut modules, mut is_about_us) = (None, Vec::new(), false);
    for part in directives(text) {
        // A directive is `level`, `target` or `target=level`. A target may end with a span filter, as in
        // `dht[span{field=1}]=debug`, whose own `=` does not count.
        let end_of_span = part.rfind(']').unwrap_or(0);
        let (target, word) = match part.get(end_of_span..).and_then(|rest| rest.find('=')) {
            Some(at) => part.split_at(end_of_span + at),
            None => (part, ""),
        };
        let word = trimmed(word.trim_start_matches('='));
        if let (Some(level), true) = (level(target), word.is_empty()) {
            default_level = Some(level);
            continue;
        }
        let name = target.split(['[', ':']).next().unwrap_or_default().trim();
        let is_own = name.is_empty() || own_crates().any(|own| own == name);
        // A lone unknown word is probably a misspelt level, and a name near one of ours a misspelt crate. Any
        // other name may be a library's.
        if !is_own
            && !is_shared
            && (word.is_empty() && !target.contains("::") || suggestion(name, OTHER_CRATES).is_some())
        {
            return Err(
                match suggestion(name, OTHER_CRATES).filter(|_| !word.is_empty() || target.contains("::")) {
                    Some(near) => format!("\"{name}\" is not a module; did you mean {near}?"),
                    None => unknown_level_error(target),
                },
            );
        }
        let module = target.split('[').next().unwrap_or_default().trim();
        is_about_us |= is_own && !module.is_empty();
        let level =
            if word.is_empty() { "trace" } else { level(word).ok_or_else(|| unknown_level_error(word))? };
        if !module.is_empty() {
            modules.push(format!("{module}={level}"));
        }
    }
    // A filter that names our modules leaves only errors to the rest (invariant 2). One that names only
    // libraries does not change this program's usual level.
    let default_level = default_level.unwrap_or(if is_about_us { "error" } else { "info" });
    if default_level != "off" {
        modules.push(format!("{STARTUP_TARGET}=info"));
    }
    modules.insert(0, default_level.to_owned());
    Ok(modules.join(","))
}

/// Adds to a normalized filter the module paths that its `kvnode` targets stand for: `kvnode` is the whole
/// server, and `kvnode::peer` is the crate or module `peer`, whichever of the server's crates has it.
pub fn expand_aliases(filter: &str) -> String {
    let mut added = Vec::new();
    for (target, level) in filter.split(',').filter_map(|directive| directive.split_once('=')) {
        let mut add = |path: String| added.push(format!("{path}={level}"));
        if target == "kvnode" {
            SERVER_CRATES.into_iter().for_each(|name| add(name.to_owned()));
        } else if let Some(path) = target.strip_prefix("kvnode::") {
            SERVER_CRATES.into_iter().for_each(|name| add(format!("{name}::{path}")));
            if path.split("::").next().is_some_and(|first| SERVER_CRATES.contains(&first)) {
                add(path.to_owned());
            }
        }
        for (alias, path) in ALIASES {
            if let Some(rest) =
                target.strip_prefix(alias).filter(|rest| rest.is_empty() || rest.starts_with("::"))
            {
                add(format!("{path}{rest}"));
            }
        }
    }
    // Of two directives for one target the later counts, so those that were written come last.
    added.extend(filter.split(',').map(str::to_owned));
    // A module in `NESTED` logs under the path of its crate.
    for directive in &mut added {
        let first = directive.split([':', '=']).next();
        if let Some((_, parent)) = NESTED.iter().find(|(name, _)| first == Some(name)) {
            *directive = format!("{parent}::{directive}");
        }
    }
    added.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn common_level_names_are_accepted() {
        for (text, expected) in [
            ("info", "info"),
            ("INFO", "info"),
            (" info\r", "info"),
            ("\"Warning\"", "warn"),
            ("2", "warn"),
            ("err", "error"),
            ("FATAL", "error"),
            ("notice", "info"),
            ("Information", "info"),
            ("debug,", "debug"),
            ("", "info"),
        ] {
            assert_eq!(filter(text, false), Ok(format!("{expected},kvnode::start=info")), "{text:?}");
        }
        assert_eq!(filter("off", false).as_deref(), Ok("off"));
    }

    #[test]
    fn kvnode_targets_select_the_modules_of_all_server_crates() {
        for (text, target, is_enabled) in [
            ("kvnode=debug", "kvnode::run", true),
            ("kvnode=debug", "runtime::peer::link", true),
            ("kvnode=debug", "etcd::watch", true),
            ("kvnode=debug", "h2::proto", false),
            ("kvnode=debug,etcd=warn", "etcd::watch", false),
            ("info,kvnode::peer=debug", "runtime::peer::link", true),
            ("info,kvnode::peer=debug", "runtime::event_loop", false),
            ("kvnode::peer=off,kvnode=debug", "runtime::peer::link", false),
            ("kvnode::etcd::watch=debug", "etcd::watch", true),
            ("kvnode::http=debug", "http_server", true),
            ("kvnode::access=debug", "auth", true),
            ("runtime::peer=debug", "runtime::peer", true),
            ("kvnode::erlang::epmd=debug", "scalaris::erlang::epmd", true),
            ("registrar=debug", "consul::registrar::checker", true),
            ("registrar=warn,kvnode=debug", "consul::registrar::checker", false),
        ] {
            let targets: Targets = expand_aliases(&filter(text, false).expect(text)).parse().expect(text);
            assert_eq!(targets.would_enable(target, &tracing::Level::DEBUG), is_enabled, "{text}: {target}");
        }
    }

    #[test]
    fn an_unknown_level_is_an_error_with_a_suggestion() {
        for (text, near) in [
            ("inof", "info"),
            ("verbose", "debug"),
            ("wran", "warn"),
            ("debgu", "debug"),
            ("kvnode=inof", "info"),
            ("info,dbug", "debug"),
            ("6", "error, warn"),
            ("loud", "error, warn"),
            ("kvnod::peer=debug", "kvnode"),
        ] {
            let e = filter(text, false).expect_err(text);
            assert!(e.contains(near), "{text}: {e}");
        }
    }

    #[test]
    fn errors_are_logged_where_only_some_modules_are_named() {
        for (text, is_shared, expected) in [
            ("kvnode::peer=debug", false, "error,kvnode::peer=debug,kvnode::start=info"),
            ("info, kvnode::peer = DEBUG", false, "info,kvnode::peer=debug,kvnode::start=info"),
            ("warn,h2=off", false, "warn,h2=off,kvnode::start=info"),
            ("kvnode", false, "error,kvnode=trace,kvnode::start=info"),
            ("my_app=debug", true, "info,my_app=debug,kvnode::start=info"),
            ("my_app", true, "info,my_app=trace,kvnode::start=info"),
            ("info,[span{b=1}]=debug", false, "info,kvnode::start=info"),
            ("info,h2[Connection]=debug", false, "info,h2=debug,kvnode::start=info"),
        ] {
            let filter = filter(text, is_shared).expect(text);
            assert_eq!(filter, expected);
            filter.parse::<Targets>().expect("a filter");
        }
    }
}
