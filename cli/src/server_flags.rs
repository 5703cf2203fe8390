//! The server's flags, generated from the settings table.
//!
//! The settings for secrets and certificates are *shared*: client commands take their flags too. A setting
//! without a `value_name` is a switch.

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use config::{Layers, REPEATABLE_SETTINGS, SETTINGS, SHARED_SETTINGS, env_value, environment, files};
use errors::Diagnostic;
use errors::text::trimmed;
use secret::SecretSource;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tls::Files;

/// The server's flags as given.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerFlags {
    /// The text of each flag that was given, by setting. The values of a repeated flag are joined with
    /// commas.
    values: BTreeMap<&'static str, String>,
    pub(super) config: Option<PathBuf>,
}

impl ServerFlags {
    /// The name of a server-only flag, if any was given.
    pub(super) fn first(&self) -> Option<&'static str> {
        self.values.keys().find(|name| !SHARED_SETTINGS.contains(name)).copied()
    }

    /// The value of a shared setting, from its flag or else the environment. Empty if neither has it.
    fn shared<'a>(&'a self, name: &str, env: &'a BTreeMap<String, String>) -> &'a str {
        let variable =
            || SETTINGS.iter().find(|s| s.name == name)?.env.iter().find_map(|v| env_value(env, v));
        self.values.get(name).map(|flag| trimmed(flag)).or_else(variable).unwrap_or_default()
    }

    /// The TLS files for a client command.
    pub(super) fn files(&self, env: &BTreeMap<String, String>) -> Files {
        files(|name| self.shared(name, env).to_owned())
    }

    /// The secret for a client command. If `--secret` or `--secret-file` is given, the variables of both are
    /// ignored.
    pub(super) fn secret(&self, env: &BTreeMap<String, String>) -> Result<Option<SecretSource>, Diagnostic> {
        let (names, no_variables) = (["secret", "secret-file"], BTreeMap::new());
        let env = if names.iter().any(|name| self.values.contains_key(name)) { &no_variables } else { env };
        let [text, path] = names.map(|name| self.shared(name, env));
        SecretSource::new(text, path)
    }

    /// Resolves the settings from flags, environment and file.
    pub(super) fn layers(&self) -> Result<Layers, Diagnostic> {
        self.layers_in(&environment()?, Path::new(""))
    }

    /// Resolves the settings for a process with the given environment and working directory.
    pub(super) fn layers_in(
        &self,
        env: &BTreeMap<String, String>,
        folder: &Path,
    ) -> Result<Layers, Diagnostic> {
        let path = self.config.clone().or_else(|| env_value(env, "KVNODE_CONFIG").map(PathBuf::from));
        path.iter().try_for_each(|path| config::check_path(path, "--config (KVNODE_CONFIG)"))?;
        Layers::resolve(&self.values, env, path.map(|p| folder.join(p)).as_deref())
    }
}

impl Args for ServerFlags {
    fn augment_args(cmd: Command) -> Command {
        let config = Arg::new("config")
            .long("config")
            .value_name("FILE")
            .value_parser(clap::value_parser!(PathBuf))
            .help("Read settings from this TOML file, or from Scalaris' file if the name ends in .cfg [env: KVNODE_CONFIG]")
            .help_heading("Server");
        SETTINGS
            .iter()
            .fold(cmd, |cmd, s| {
                let mut help = format!("{} [env: {}]", s.help, s.env.join(", "));
                if !s.default.is_empty() && s.value_name.is_some() {
                    help.push_str(&format!(" [default: {}]", s.default));
                }
                let is_shared = SHARED_SETTINGS.contains(&s.name);
                let heading = if is_shared { "Certificates" } else { "Server" };
                let arg = Arg::new(s.name).long(s.name).help(help).help_heading(heading).global(is_shared);
                cmd.arg(match s.value_name {
                    Some(name) if REPEATABLE_SETTINGS.contains(&s.name) => {
                        arg.value_name(name).action(ArgAction::Append)
                    }
                    Some(name) => arg.value_name(name),
                    // A switch that is on by default needs the form `--name=false`.
                    None if s.default == "true" => arg
                        .action(ArgAction::Set)
                        .value_parser(clap::value_parser!(bool))
                        .value_name("BOOL")
                        .num_args(0..=1)
                        .require_equals(true)
                        .default_missing_value("true"),
                    None => arg.action(ArgAction::SetTrue),
                })
            })
            .arg(config)
    }

    fn augment_args_for_update(cmd: Command) -> Command {
        Self::augment_args(cmd)
    }
}

impl FromArgMatches for ServerFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = ServerFlags::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for s in SETTINGS {
            if matches.value_source(s.name) != Some(ValueSource::CommandLine) {
                continue;
            }
            let text = match s.value_name {
                Some(_) => {
                    let values = matches.get_many::<String>(s.name).into_iter().flatten();
                    values.map(String::as_str).collect::<Vec<_>>().join(",")
                }
                None => matches.get_flag(s.name).to_string(),
            };
            self.values.insert(s.name, text);
        }
        self.config = matches.get_one::<PathBuf>("config").cloned();
        Ok(())
    }
}
