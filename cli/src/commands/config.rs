//! `config show`: the settings that a server would use.

use crate::output::{Output, columns, rows};
use crate::server_flags::ServerFlags;
use clap::{Args, Subcommand};
use config::{SETTINGS, Settings};
use errors::Diagnostic;
use serde_json::{Map, json};
use std::path::PathBuf;

/// Inspect the server configuration.
#[derive(Debug, Args)]
pub(crate) struct Config {
    #[command(subcommand)]
    what: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Print the settings that a server started now would use
    #[command(after_help = "Examples:\n  kvnode config show\n  \
        kvnode config show --origin --config kvnode.toml")]
    Show {
        /// Also print where each value came from
        #[arg(long)]
        origin: bool,
        #[command(flatten)]
        server: ServerFlags,
    },
}

impl Config {
    /// `file` is the `--config` that came before the command.
    pub(super) fn run(self, file: Option<PathBuf>) -> Result<Output, Diagnostic> {
        let ConfigCommand::Show { origin, mut server } = self.what;
        server.config = server.config.or(file);
        let layers = server.layers()?;
        config::safeguard::refuse_empty(&layers)?;
        let settings = Settings::from_layers(&layers)?;
        let mut table = Vec::new();
        let mut all = Map::new();
        for s in SETTINGS {
            let (value, from) = layers.get_for_display(s.name);
            let shown = if value.is_empty() { "-" } else { value };
            let mut row = vec![s.name.to_owned(), shown.to_owned()];
            if origin {
                row.push(from.to_string());
            }
            table.push(row);
            let json = match origin {
                true => json!({ "value": value, "origin": from.to_string() }),
                false => json!(value),
            };
            all.insert(s.name.to_owned(), json);
        }
        let plain = columns(&table);
        let head: &[&str] = if origin { &["SETTING", "VALUE", "ORIGIN"] } else { &["SETTING", "VALUE"] };
        let notes = settings.log.warnings;
        Ok(Output { notes, ..Output::new(plain, all.into(), rows(head, table)) })
    }
}
