//! Argument handling beyond clap: non-UTF-8 arguments, and values that look like flags.

use super::Cli;
use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgMatches, CommandFactory};
use errors::Diagnostic;
use std::ffi::OsString;

/// Flags that consume the next argument as their value.
const FLAGS_WITH_VALUE: &[&str] = &[
    "-o",
    "--output",
    "--endpoint",
    "--timeout",
    "--token",
    "--token-file",
    "--file",
    "--if-version",
    "--collection",
    "--ttl",
    "--ca-file",
    "--cert-file",
    "--key-file",
];
/// Commands that accept arbitrary values.
const WRITE_COMMANDS: &[&str] = &["put", "set", "cas"];

/// How many arguments are examined for a hint. Each one costs a parse of the command line.
const CANDIDATES_MAX: usize = 32;

/// Parses the arguments.
pub(super) fn matches(args: &[OsString]) -> Result<ArgMatches, clap::Error> {
    Cli::command().try_get_matches_from(args).or_else(|e| {
        // `put KEY -h` writes the text `-h`, as `put KEY -x` writes `-x`.
        let value = if e.kind() == ErrorKind::DisplayHelp { help_as_value(args) } else { None };
        value.and_then(|args| Cli::command().try_get_matches_from(args).ok()).ok_or(e)
    })
}

/// If a help flag follows the key of a write command, reorders the arguments so that it is parsed as a value.
fn help_as_value(args: &[OsString]) -> Option<Vec<OsString>> {
    let command = args.iter().position(|a| WRITE_COMMANDS.iter().any(|w| a == w))?;
    let (before, after) = args.split_at(command + 1);
    let (mut flags, mut values) = (Vec::new(), Vec::new());
    let mut after = after.iter();
    while let Some(arg) = after.next() {
        let text = arg.to_str().unwrap_or_default();
        let asks_for_help = text == "--help" || text.starts_with("-h");
        if asks_for_help && values.is_empty() {
            return None;
        }
        if text.starts_with('-') && text.len() > 1 && !asks_for_help {
            flags.push(arg.clone());
            if FLAGS_WITH_VALUE.contains(&text) {
                flags.extend(after.next().cloned());
            }
        } else {
            values.push(arg.clone());
        }
    }
    flags.push("--".into());
    Some([before, &flags, &values].concat())
}

/// A hint on how to pass a value, if `error` may come from parsing it as a flag or from a missing `--`.
pub(super) fn separator_hint(args: &[OsString], error: &clap::Error) -> Option<String> {
    let parse = |args: &[OsString]| Cli::command().try_get_matches_from(args);
    let words: Vec<_> =
        args.iter().map(|arg| arg.to_string_lossy()).take_while(|word| word != "--").collect();
    let mut root = Cli::command();
    root.build();
    let (mut command, mut first) = (&root, 1);
    for (at, word) in words.iter().enumerate().skip(1) {
        if let Some(subcommand) = command.find_subcommand(word.as_ref()) {
            (command, first) = (subcommand, at + 1);
        }
    }
    let candidates = || words.iter().enumerate().skip(first).take(CANDIDATES_MAX);
    let hyphenated = || candidates().filter(|(_, word)| word.starts_with('-') && word.len() > 1);
    let parses_with = |at: usize, replaced: usize, word: &str| {
        let mut args = args.to_vec();
        args.splice(at..at + replaced, [word.into()]);
        parse(&args).is_ok()
    };

    // `--` does not help with the value of a flag.
    let takes_value = |word: &str| {
        let flag = command.get_arguments().find(|a| a.get_long().is_some_and(|l| word == format!("--{l}")));
        flag.is_some_and(|flag| flag.get_action().takes_values())
    };
    for (at, value) in hyphenated() {
        let flag = words.get(at - 1).filter(|flag| takes_value(flag));
        if let Some(flag) = flag.filter(|_| parses_with(at, 1, "1")) {
            return Some(format!("if '{value}' is the value of {flag}, write '{flag}={value}'"));
        }
    }
    command.get_positionals().next()?;
    if command.get_positionals().any(Arg::is_last_set) {
        let (_, program) =
            candidates().find(|(at, word)| !word.starts_with('-') && parses_with(*at, 0, "--"))?;
        return Some(format!("if '{program}' is the command to run, put '--' before it"));
    }
    let unknown = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument);
    let is_unknown = |word: &str| unknown.is_some_and(|flag| word.starts_with(&flag.to_string()));
    let (_, value) = (hyphenated().filter(|(at, _)| parses_with(*at, 1, "1")).max_by_key(|(at, _)| *at))
        .or_else(|| hyphenated().find(|(at, word)| is_unknown(word) || parses_with(*at, 0, "--")))?;
    Some(format!(
        "if '{value}' is a key or value, put all flags first and '--' before it, as in '-- {value}'"
    ))
}

/// The error for an argument that is not UTF-8.
pub(super) fn invalid_utf_8(args: &[OsString]) -> Diagnostic {
    let wrong = args.iter().skip(1).find(|a| a.to_str().is_none());
    let shown = wrong.map_or_else(|| "an argument".to_owned(), |a| format!("{a:?}"));
    Diagnostic::new(
        errors::USAGE,
        "an argument is not UTF-8",
        format!("{shown} contains an invalid byte; the command was not run"),
        "use UTF-8 in the terminal and in files; to store binary data, use 'kvnode put KEY --file FILE'",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStringExt;

    fn args(text: &str) -> Vec<OsString> {
        text.split(' ').map(OsString::from).collect()
    }

    /// The value that `put` would write.
    fn value(text: &str) -> Option<String> {
        let all = matches(&args(text)).ok()?;
        let (_, put) = all.subcommand()?;
        put.get_one::<String>("value").cloned()
    }

    #[test]
    fn a_help_flag_after_the_key_is_a_value() {
        for (text, expected) in [
            ("kvnode put k -h", Some("-h")),
            ("kvnode put k --help", Some("--help")),
            ("kvnode put k -hello", Some("-hello")),
            ("kvnode put k -h --endpoint 127.0.0.1:8000 -o json", Some("-h")),
            ("kvnode --endpoint 127.0.0.1 put --json k -h", Some("-h")),
            ("kvnode put k --token t -h", Some("-h")),
            ("kvnode set k -h", Some("-h")),
            ("kvnode put k -x", Some("-x")),
            ("kvnode put k -- -h", Some("-h")),
            ("kvnode put -h", None),
            ("kvnode put --help", None),
            ("kvnode put k v -h", None),
            ("kvnode get k -h", None),
        ] {
            assert_eq!(value(text).as_deref(), expected, "{text}");
        }
        let cas = matches(&args("kvnode cas k -h --help")).expect("valid");
        let of = |name| cas.subcommand().and_then(|(_, m)| m.get_one::<String>(name)).map(String::as_str);
        assert_eq!((of("old"), of("new")), (Some("-h"), Some("--help")));
    }

    #[test]
    fn a_non_utf_8_argument_is_reported() {
        let mut args = args("kvnode put k");
        args.push(OsString::from_vec(b"K\xf6ln".to_vec()));
        assert_eq!(matches(&args).expect_err("no text").kind(), ErrorKind::InvalidUtf8);
        assert!(invalid_utf_8(&args).cause.contains("K\\xF6ln"), "{}", invalid_utf_8(&args));
    }
}
