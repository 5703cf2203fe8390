//! `completions`: prints a completion script for a shell.

use crate::output::Output;
use clap::Args;
use serde_json::json;

/// Print a shell completion script.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode completions bash > /etc/bash_completion.d/kvnode\n  \
    kvnode completions zsh > ~/.zfunc/_kvnode")]
pub(crate) struct Completions {
    /// The shell
    shell: clap_complete::Shell,
}

impl Completions {
    pub(super) fn run(self, command: &mut clap::Command) -> Output {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, command, "kvnode", &mut script);
        let text = String::from_utf8_lossy(&script).into_owned();
        let json = json!({ "shell": self.shell.to_string(), "script": text });
        Output { plain: script, ..Output::new("", json, vec![vec![text]]) }
    }
}
