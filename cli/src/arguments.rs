//! Defines and parses the command line, including values that look like flags.

use crate::commands::Command;
use crate::help;
use crate::options::Options;
use crate::output::Format;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, ValueEnum};
use config::{SETTINGS, check_path, env_value};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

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
    "--secret",
    "--secret-file",
    "--ca-file",
    "--cert-file",
    "--key-file",
];
/// Commands that accept arbitrary values.
const WRITE_COMMANDS: &[&str] = &["put", "set", "cas"];

/// A peer-to-peer, strongly consistent key-value store.
#[derive(Debug, Parser)]
#[command(name = "kvnode", version, max_term_width = 80, term_width = 80)]
pub(super) struct Cli {
    #[command(flatten)]
    pub(super) options: Options,
    #[command(subcommand)]
    pub(super) command: Option<Command>,
}

/// Parses the arguments, and rejects client flags in server mode.
pub(super) fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = matches(args)?;
    if matches.subcommand().is_none() {
        for flag in ["endpoint", "timeout", "token", "token_file", "local"] {
            if matches.value_source(flag) == Some(ValueSource::CommandLine) {
                let flag = flag.replace('_', "-");
                let text =
                    format!("--{flag} is for client commands such as 'status'; a server takes --join HOST");
                return Err(Cli::command().error(ErrorKind::ArgumentConflict, text));
            }
        }
    }
    check_paths(&matches).map_err(|refusal| {
        Cli::command().error(ErrorKind::ValueValidation, format!("{}; {}", refusal.cause, refusal.fix))
    })?;
    Cli::from_arg_matches(&matches)
}

/// Checks every argument that is a path. A shell leaves the `~` in quotes, and in `--flag=~/file`.
fn check_paths(matches: &ArgMatches) -> Result<(), errors::Diagnostic> {
    for id in matches.ids().map(clap::Id::as_str) {
        let is_setting = SETTINGS.iter().any(|setting| setting.name == id && setting.is_path());
        if is_setting || matches.try_get_many::<PathBuf>(id).is_ok() {
            matches.get_raw(id).into_iter().flatten().try_for_each(|path| check_path(Path::new(path), id))?;
        }
    }
    matches.subcommand().map_or(Ok(()), |(_, inner)| check_paths(inner))
}

fn matches(args: &[OsString]) -> Result<ArgMatches, clap::Error> {
    // `override_help` sets one text for both `-h` and `--help`, so the arguments decide which text that is.
    // The help of a subcommand is not affected.
    let has = |word: &str| args.iter().any(|arg| arg == word);
    let root = if has("-h") {
        Cli::command().override_help(help::short())
    } else if has("--help") || has("help") {
        Cli::command().override_help(help::long(Cli::command()))
    } else {
        Cli::command()
    };
    root.try_get_matches_from(args).or_else(|e| {
        // `put KEY -h` writes the text `-h`, as `put KEY -x` writes `-x`.
        let value = if e.kind() == ErrorKind::DisplayHelp { help_as_value(args) } else { None };
        value.and_then(|args| Cli::command().try_get_matches_from(args).ok()).ok_or(e)
    })
}

/// If a help flag follows the key of a write command, reorders the arguments so that it is parsed as a value.
/// For example, `put KEY -h --ttl 5s` becomes `put --ttl 5s -- KEY -h`.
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

/// Finds the requested output format without clap, so that it also applies to usage errors.
pub(super) fn requested_format(args: &[OsString], env: Option<&BTreeMap<String, String>>) -> Format {
    // Everything after `--` is a value or a command to run.
    let args: Vec<_> = args.iter().map(|a| a.to_string_lossy()).take_while(|a| a.as_ref() != "--").collect();
    let after =
        |flag: &str| args.iter().position(|a| a == flag).and_then(|i| args.get(i + 1)).map(AsRef::as_ref);
    let joined = args.iter().find_map(|a| a.strip_prefix("--output=").or_else(|| a.strip_prefix("-o")));
    let joined = joined.filter(|v| !v.is_empty()).map(|v| v.trim_start_matches('='));
    let variable = || env.and_then(|env| env_value(env, "KVNODE_OUTPUT"));
    let requested = after("-o").or_else(|| after("--output")).or(joined).or_else(variable);
    requested.and_then(|t| Format::from_str(t, true).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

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

    fn help_of(line: &str) -> String {
        let error = matches(&args(line)).expect_err("it prints help");
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}");
        error.to_string()
    }

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let mut root = Cli::command();
        root.build();
        let mut visible: Vec<&str> =
            root.get_subcommands().filter(|command| !command.is_hide_set()).map(|c| c.get_name()).collect();
        let mut grouped: Vec<&str> = help::TASKS.iter().flat_map(help::Task::commands).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible, "update TASKS in help.rs");
    }

    #[test]
    fn each_form_of_help_shows_how_to_start_and_then_the_groups() {
        for line in ["kvnode -h", "kvnode --help", "kvnode help", "kvnode --listen 10.2.1.3 --help"] {
            let text = help_of(line);
            let first_screen = text.lines().take(24).collect::<Vec<_>>().join("\n");
            assert!(first_screen.contains("kvnode put ") && first_screen.contains("--join"), "{text}");
            assert!(help::TASKS.iter().all(|task| text.contains(&format!("\n{}:\n", task.title))), "{text}");
            assert!(!text.contains("\nCommands:") && text.lines().all(|line| line.len() <= 80), "{text}");
        }
        for line in ["kvnode get -h", "kvnode get --help", "kvnode help get"] {
            assert!(help_of(line).starts_with("Read a key") && help_of(line).contains("--stale"), "{line}");
        }
        assert_eq!(value("kvnode put k help").as_deref(), Some("help"));
    }

    #[test]
    fn the_short_help_fits_60_lines_and_the_long_one_has_all_flags() {
        let (short, long) = (help_of("kvnode -h"), help_of("kvnode --help"));
        assert!(short.lines().count() <= 60, "{short}");
        let root = Cli::command();
        let flags: Vec<&str> = root.get_arguments().filter_map(clap::Arg::get_long).collect();
        assert!(flags.contains(&"dead-after"));
        for flag in &flags {
            assert!(long.contains(&format!(" --{flag}")), "{flag}");
        }
        for flag in short.split_whitespace().filter_map(|word| word.strip_prefix("--")) {
            assert!(flags.contains(&flag) || flag == "help'", "{flag}");
        }
    }

    #[test]
    fn a_tilde_that_no_shell_has_expanded_is_refused_in_a_path_and_nowhere_else() {
        for line in [
            "kvnode --data-dir=~/kv",
            "kvnode --config=~/kv.toml",
            "kvnode export ~/all.jsonl",
            "kvnode backup list ~/saved",
            "kvnode get k --ca-file=~/ca.pem",
            "kvnode agent --state-dir=~/state",
            "kvnode certs authority --dir ~",
        ] {
            let refused = parse(&args(line)).expect_err(line).to_string();
            assert!(refused.contains("starts with ~"), "{line}: {refused}");
        }
        for line in
            ["kvnode put ~/k ~/v", "kvnode export ./~/all.jsonl --prefix ~/", "kvnode lock l -- ~/job"]
        {
            assert!(parse(&args(line)).is_ok(), "{line}");
        }
    }

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn help_is_at_most_80_columns_wide_and_has_examples() {
        let mut all = vec![Cli::command()];
        while let Some(c) = all.pop() {
            all.extend(c.get_subcommands().filter(|s| s.get_name() != "help").cloned());
            let has_examples = !c.has_subcommands();
            let help = c.term_width(80).render_long_help().to_string();
            for line in help.lines() {
                assert!(line.chars().count() <= 80, "{line}");
            }
            assert!(!has_examples || help.matches("\n  kvnode").count() >= 2, "{help}");
        }
    }
}
