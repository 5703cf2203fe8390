//! Turns clap's errors into diagnostics with a cause and a fix.

use crate::arguments::Cli;
use crate::output::{Format, cannot_print, print_error};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, CommandFactory};
use errors::text::shell_word;
use errors::{Diagnostic, Exit};
use std::ffi::OsString;

/// How many arguments are examined for a hint. Each one costs a parse of the command line.
const CANDIDATES_MAX: usize = 32;
/// The commands that retire a node or discard data.
const DRASTIC_COMMANDS: [&str; 4] = ["leave", "remove", "salvage", "dissolve"];

/// Prints the error, or the help or version that clap reports as one, and returns the exit code.
pub(super) fn print(e: &clap::Error, args: &[OsString], format: Format) -> Exit {
    if matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return match e.print() {
            Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => print_error(&cannot_print(&e), format),
            _ => Exit::Done,
        };
    }
    if e.kind() == ErrorKind::InvalidUtf8 {
        return print_error(&invalid_utf_8(args), format);
    }
    let text = e.render().to_string();
    let mut lines = text.lines().map(str::trim).filter(|l| !l.is_empty());
    let message = lines.next().unwrap_or("invalid usage").trim_start_matches("error: ").to_owned();
    let rest: Vec<&str> = lines.collect();
    // Clap's advice on `--` is wrong for the value of a flag and for a mistaken flag. `separator_hint`
    // replaces it.
    let tip = rest.iter().filter_map(|l| l.strip_prefix("tip: ")).find(|tip| !tip.starts_with("to pass"));
    let tip = similar_commands(e).or(tip.map(str::to_owned));
    let usage = rest.iter().find_map(|l| l.strip_prefix("Usage: "));
    let details: Vec<&str> = rest
        .iter()
        .filter(|l| !["tip: ", "Usage: ", "For more"].iter().any(|p| l.starts_with(p)))
        .copied()
        .collect();
    let cause = if details.is_empty() { "the command line is not valid".into() } else { details.join(" ") };
    // Clap's message is only the start of a sentence, which the list of arguments completes.
    let (message, cause) = if e.kind() == ErrorKind::MissingRequiredArgument {
        ("a required argument is missing".to_owned(), format!("the command needs {cause}"))
    } else {
        (message, cause)
    };
    let fix = match (&tip, usage) {
        (Some(tip), _) => format!("{tip}; see 'kvnode --help'"),
        (None, Some(usage)) if e.kind() == ErrorKind::InvalidSubcommand => {
            format!("'kvnode --help' lists the commands; usage: {usage}")
        }
        (None, Some(usage)) => format!("follow the usage: {usage}"),
        (None, None) => "see 'kvnode --help'".to_owned(),
    };
    let fix = match (separator_hint(args, e), tip) {
        (None, _) => fix,
        (Some(hint), Some(tip)) => format!("{tip}; {hint}"),
        (Some(hint), None) => format!("{hint}; otherwise {fix}"),
    };
    print_error(&Diagnostic::new(errors::USAGE, message, cause, fix), format)
}

/// The commands that resemble a mistyped one. One that retires a node or its data is named only if there is
/// no other.
fn similar_commands(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::Strings(similar)) = error.get(ContextKind::SuggestedSubcommand) else {
        return None;
    };
    let harmless = similar.iter().rev().filter(|name| !DRASTIC_COMMANDS.contains(&name.as_str()));
    let names: Vec<String> = harmless.map(|name| format!("'{name}'")).collect();
    (!names.is_empty()).then(|| format!("a similar command is {}", names.join(" or ")))
}

/// A hint on how to pass a value, if `error` may come from parsing it as a flag or from a missing `--`. It
/// finds that value by trial: the command line is parsed again with a suspect word replaced by `1`, or with
/// `--` before it. For example, `get -x` fails but `get 1` parses, so `-x` may be meant as a key.
fn separator_hint(args: &[OsString], error: &clap::Error) -> Option<String> {
    let parse = |args: &[OsString]| Cli::command().try_get_matches_from(args);
    let words: Vec<_> =
        args.iter().map(|arg| arg.to_string_lossy()).take_while(|word| word != "--").collect();
    let mut root = Cli::command();
    root.build();
    // Find the innermost subcommand, and the first word after it.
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
            let value = shell_word(value.as_bytes());
            return Some(format!("if '{value}' is the value of {flag}, write '{flag}={value}'"));
        }
    }
    // The other hints need a positional argument. One that must follow `--` is a program to run.
    command.get_positionals().next()?;
    if command.get_positionals().any(Arg::is_last_set) {
        let (_, program) =
            candidates().find(|(at, word)| !word.starts_with('-') && parses_with(*at, 0, "--"))?;
        let program = shell_word(program.as_bytes());
        return Some(format!("if '{program}' is the command to run, put '--' before it"));
    }
    let unknown = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument);
    let is_unknown = |word: &str| unknown.is_some_and(|flag| word.starts_with(&flag.to_string()));
    // The suspect is the last word whose replacement helps, or else the first that clap does not know, or
    // that parses after `--`.
    let (at, value) = (hyphenated().filter(|(at, _)| parses_with(*at, 1, "1")).max_by_key(|(at, _)| *at))
        .or_else(|| hyphenated().find(|(at, word)| is_unknown(word) || parses_with(*at, 0, "--")))?;
    // A flag that is followed by its value is meant as a flag.
    if takes_value(value) && words.get(at + 1).is_some_and(|next| !next.starts_with('-')) {
        return None;
    }
    // An unknown word of this form is a mistaken flag, unless it stands where a required argument is missing.
    if value.starts_with("--") && is_unknown(value) {
        let mut without = args.to_vec();
        without.remove(at);
        if parse(&without).is_ok() || !parses_with(at, 1, "1") {
            return None;
        }
    }
    let value = shell_word(value.as_bytes());
    Some(format!(
        "if '{value}' is a key or value, put all flags first and '--' before it, as in '-- {value}'"
    ))
}

/// The error for an argument that is not UTF-8.
fn invalid_utf_8(args: &[OsString]) -> Diagnostic {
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
    use crate::arguments::parse;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn a_non_utf_8_argument_is_reported() {
        let mut args = ["kvnode", "put", "k"].map(OsString::from).to_vec();
        args.push(OsString::from_vec(b"K\xf6ln".to_vec()));
        assert_eq!(parse(&args).expect_err("no text").kind(), ErrorKind::InvalidUtf8);
        assert!(invalid_utf_8(&args).cause.contains("K\\xF6ln"), "{}", invalid_utf_8(&args));
    }
}
