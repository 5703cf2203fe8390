//! `completions`: prints a completion script for a shell.

use crate::output::Output;
use clap::{Arg, Args, Command, ValueHint};
use clap_complete::Shell;
use serde_json::json;
use std::collections::BTreeSet;

/// Wraps the function that clap generates.
const BASH_KEYS: &str = include_str!("completions/keys.bash");
/// Values with these names are never paths.
const NOT_PATHS: &[&str] =
    &["NAME", "KEY", "PREFIX", "N", "TIME", "SIZE", "TOKEN", "EXPRESSION", "HOST:PORT,..."];

/// Print a shell completion script.
#[derive(Debug, Args)]
#[command(after_help = "In bash, it also completes keys and collections from the ring.\n\n\
    Examples:\n  kvnode completions bash > /etc/bash_completion.d/kvnode\n  \
    kvnode completions zsh > ~/.zfunc/_kvnode")]
pub(crate) struct Completions {
    /// The shell
    shell: Shell,
}

/// Shells offer file names for a value without a hint.
fn with_hints(command: Command) -> Command {
    let hint = |arg: Arg| {
        let is_no_path =
            arg.get_value_names().into_iter().flatten().any(|name| NOT_PATHS.contains(&name.as_str()));
        if is_no_path && arg.get_action().takes_values() { arg.value_hint(ValueHint::Other) } else { arg }
    };
    command.mut_args(hint).mut_subcommands(with_hints)
}

/// The flags of commands that are followed by a value. A flag that is a switch in another command is left
/// out.
fn flags_with_value(root: &Command) -> String {
    let flags = |takes_value: bool| -> BTreeSet<String> {
        let all = root.get_subcommands().flat_map(Command::get_arguments);
        let chosen = all.filter(|arg| arg.get_action().takes_values() == takes_value);
        let names = |arg: &Arg| {
            [arg.get_long().map(|long| format!("--{long}")), arg.get_short().map(|short| format!("-{short}"))]
        };
        chosen.flat_map(names).flatten().collect()
    };
    Vec::from_iter(&flags(true) - &flags(false)).join(" ")
}

impl Completions {
    pub(super) fn run(self, command: Command) -> Output {
        let (mut command, mut script) = (with_hints(command), Vec::new());
        clap_complete::generate(self.shell, &mut command, "kvnode", &mut script);
        let mut text = String::from_utf8_lossy(&script).into_owned();
        if self.shell == Shell::Bash {
            text = text.replace("complete -F _kvnode ", "complete -F _kvnode_with_keys ");
            text += &BASH_KEYS.replace("@FLAGS_WITH_VALUE@", &flags_with_value(&command));
        }
        let json = json!({ "shell": self.shell.to_string(), "script": text });
        Output::new(text.clone(), json, vec![vec![text]])
    }
}
