//! The `kvnode` command line: one binary that is server, client, benchmark and health check.

mod arguments;
mod backup;
mod bench;
mod certs;
mod child;
mod client_error;
mod cluster;
mod collection;
mod confirm;
mod copy;
mod data;
mod dissolve;
mod export;
mod flags;
mod healthcheck;
mod http_client;
mod import;
mod json_input;
mod kv;
mod local;
mod local_node;
mod lock;
#[doc(hidden)]
pub mod operation;
mod output;
mod patch;
mod remove;
mod restore;
mod salvage;
mod services;
mod show;
mod stale;
#[doc(hidden)]
pub mod transfer;
mod txn;
mod upgrade;
mod user;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use config::{
    CLIENT_PORT, EffectiveSetting, Settings, check_client_variables, effective_settings, env_value,
    environment,
};
use errors::{Diagnostic, Exit};
use flags::ServerFlags;
use formats::json;
use output::{Format, Output, print_error, print_stderr};
use runtime::signals::StopSignals;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use text::trimmed;

/// A peer-to-peer, strongly consistent key-value store.
///
/// Without a command, runs the server: it bootstraps a new ring, or joins the
/// one given by --join. Peers use port 14195 and clients use port 8000.
#[derive(Debug, Parser)]
#[command(
    name = "kvnode",
    version,
    max_term_width = 80,
    term_width = 80,
    after_help = "Examples:\n  kvnode\n  kvnode --listen 10.2.1.4 --join 10.2.1.3"
)]
struct Cli {
    #[command(flatten)]
    server: ServerFlags,
    /// Output format for results and errors [env: KVNODE_OUTPUT] [default: plain]
    #[arg(short, long, global = true, value_enum)]
    output: Option<Format>,
    #[command(flatten)]
    target: ClientOptions,
    #[command(subcommand)]
    command: Option<Command>,
}

/// Connection options of client commands. They may come before or after the command.
#[derive(Clone, Debug, Args)]
struct ClientOptions {
    /// Client addresses of nodes [env: KVNODE_ENDPOINT]
    /// [default: 127.0.0.1:8000]
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        value_name = "HOST:PORT,...",
        help_heading = "Client",
        value_parser = endpoint
    )]
    endpoint: Vec<String>,
    /// Timeout for each operation, including retries
    /// [env: KVNODE_TIMEOUT] [default: 10s]
    #[arg(long, global = true, value_name = "TIME", help_heading = "Client",
        value_parser = time)]
    timeout: Option<Duration>,
    /// Authentication token issued by 'kvnode user' [env: KVNODE_TOKEN]
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "Client")]
    token: Option<String>,
    /// Read the token from a file, such as a mounted secret [env: KVNODE_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Client")]
    token_file: Option<PathBuf>,
    /// Connect to this container's node, or to the node with this process ID,
    /// using the address, certificate and users file from its own settings
    #[arg(long, global = true, value_name = "PID", require_equals = true, help_heading = "Client")]
    local: Option<Option<u32>>,
    /// The CA certificate, client certificate and key.
    #[arg(skip)]
    files: tls::Files,
}

/// Parses a client address with an optional scheme and port. An empty address counts as unset.
fn endpoint(text: &str) -> Result<String, String> {
    let address = trimmed(text).trim_end_matches('/');
    let schemes = ["https://", "http://"];
    let scheme = schemes.into_iter().find(|s| address.starts_with(s)).unwrap_or_default();
    let address = address.strip_prefix(scheme).unwrap_or(address);
    if address.is_empty() {
        return Ok(String::new());
    }
    if address.contains('%') {
        return Err(format!(
            "\"{address}\" has an IPv6 zone, which gRPC does not support; use another address of the node"
        ));
    }
    config::host(address, CLIENT_PORT).map(|h| format!("{scheme}{h}"))
}

/// Parses a non-zero duration.
fn time(text: &str) -> Result<Duration, String> {
    match config::duration(trimmed(text))? {
        Duration::ZERO => Err("it must be above 0".to_owned()),
        time => Ok(time),
    }
}

/// Parses the environment variable for a flag that was not given.
fn from_env<T>(
    env: &BTreeMap<String, String>,
    name: &'static str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, Diagnostic> {
    let Some(text) = env_value(env, name) else { return Ok(None) };
    parse(text).map(Some).map_err(|cause| {
        let fix = format!("set {name} to a valid value, or unset it; see 'kvnode --help'");
        Diagnostic::new(errors::SETTING_INVALID, format!("the variable {name} is not valid"), cause, fix)
    })
}

impl ClientOptions {
    /// Fills in options that no flag set from the environment.
    fn fill_from_env(&mut self, env: &BTreeMap<String, String>) -> Result<(), Diagnostic> {
        if self.endpoint.iter().all(String::is_empty) && self.local.is_none() {
            let all = |t: &str| t.split(',').map(endpoint).collect::<Result<Vec<_>, _>>();
            self.endpoint = from_env(env, "KVNODE_ENDPOINT", all)?.unwrap_or_default();
        }
        if self.timeout.is_none() {
            self.timeout = from_env(env, "KVNODE_TIMEOUT", time)?;
        }
        // Either token flag overrides both variables.
        if self.token.is_none() && self.token_file.is_none() {
            self.token = env_value(env, "KVNODE_TOKEN").map(str::to_owned);
            self.token_file = env_value(env, "KVNODE_TOKEN_FILE").map(PathBuf::from);
        }
        if let (None, Some(path)) = (&self.token, &self.token_file) {
            let token = std::fs::read_to_string(path).map_err(|e| {
                let message = format!("cannot read the token in {}", path.display());
                let fix = "pass a readable file with --token-file FILE (KVNODE_TOKEN_FILE)";
                Diagnostic::new(errors::FILE_UNREADABLE, message, e.to_string(), fix)
            })?;
            self.token = Some(token);
        }
        self.token = self.token.take().map(|t| trimmed(&t).to_owned()).filter(|t| !t.is_empty());
        Ok(())
    }

    /// A client builder for `endpoints` with the configured timeout, TLS files and token.
    fn client<E: Into<String>>(&self, endpoints: impl IntoIterator<Item = E>) -> client::Builder {
        let builder = client::Client::builder(endpoints).deadline(self.timeout()).files(self.files.clone());
        let builder = self.adapt_to_local(builder);
        match &self.token {
            Some(token) => builder.token(token.clone()),
            None => builder,
        }
    }

    fn endpoints(&self) -> Vec<String> {
        let given: Vec<String> = self.endpoint.iter().filter(|e| !e.is_empty()).cloned().collect();
        if given.is_empty() { vec!["127.0.0.1:8000".to_owned()] } else { given }
    }

    fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(Duration::from_secs(10))
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Read a key
    Get(kv::Get),
    /// Write a key
    #[command(alias = "set")]
    Put(kv::Put),
    /// Delete a key
    #[command(aliases = ["delete", "rm"])]
    Del(kv::Del),
    /// Compare and swap: write a key if it has the expected value
    Cas(kv::Cas),
    /// Increment a number
    Incr(kv::Incr),
    /// Change a part of a JSON document
    Patch(patch::Patch),
    /// List the keys of a collection in order, or list the collections
    #[command(alias = "list")]
    Ls(collection::Ls),
    /// Stream the changes to a collection
    Watch(collection::Watch),
    /// Run a command while holding a distributed lock
    Lock(lock::Lock),
    /// Register a service for as long as it is healthy
    Register(services::Register),
    /// List healthy services
    Services(services::Services),
    #[command(hide = true)]
    RunUnder(child::RunUnder),
    #[command(hide = true)]
    Guard(child::Guard),
    /// Run several operations as one atomic transaction
    Txn(txn::Txn),
    /// Show node and ring status; exit 8 if something needs attention
    Status(cluster::Status),
    /// List the members of the ring
    Members(cluster::Members),
    /// Show which nodes hold each range of partitions
    Ring(cluster::Ring),
    /// Show the replicas of a key
    Locate(cluster::Locate),
    /// Make a node hand over its data and leave the ring
    Leave(cluster::Leave),
    /// Retire a node that is down for good
    Remove(remove::Remove),
    /// Show or finish a rolling upgrade
    Upgrade(upgrade::Upgrade),
    /// Save one consistent instant of the whole ring, or verify a backup
    Backup(backup::Backup),
    /// Load a backup into an empty ring
    Restore(restore::Restore),
    /// Move a collection to a higher revision, after a migration
    RaiseRevision(restore::RaiseRevision),
    /// Check or recover the data directory of a stopped node
    Data(data::Data),
    /// Force recovery of partitions that have lost their quorum
    Salvage(salvage::Salvage),
    /// Resolve a split brain: discard this ring's data and join the other ring
    Dissolve(dissolve::Dissolve),
    /// Copy all data from another ring or from etcd while both are online
    Copy(copy::Copy),
    /// Write keys to a file, as JSON Lines or CSV
    Export(export::Export),
    /// Write the keys of a JSON Lines, CSV or Consul file to the ring
    Import(import::Import),
    /// Benchmark a running ring
    Bench(bench::Bench),
    /// Create a CA, and issue node and client certificates
    Certs(certs::Certs),
    /// Exit 0 if the node on this machine is ready, otherwise 1
    Healthcheck(healthcheck::Healthcheck),
    /// Manage users, tokens and permissions in the users file
    User(user::User),
    /// Inspect the server configuration
    Config(show::Config),
    /// Print a shell completion script
    Completions(show::Completions),
    /// Print the version
    #[command(after_help = "Examples:\n  kvnode version\n  kvnode version -o json")]
    Version,
}

/// Runs the program. `serve` runs the server until shutdown.
pub fn main(serve: fn(Settings, Vec<EffectiveSetting>) -> Result<(), Diagnostic>) -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let env = environment();
    let format = requested_format(&args, env.as_ref().ok());
    let exit = match parse(&args) {
        Err(e) => usage_error(&e, &args, format),
        Ok(cli) => match env.and_then(|env| run(cli, &env, format, serve)) {
            Ok(exit) => exit,
            Err(report) => print_error(&report, format),
        },
    };
    ExitCode::from(exit.number())
}

/// Parses the arguments, and rejects client flags in server mode.
fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = arguments::matches(args)?;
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
    Cli::from_arg_matches(&matches)
}

fn run(
    mut cli: Cli,
    env: &BTreeMap<String, String>,
    format: Format,
    serve: fn(Settings, Vec<EffectiveSetting>) -> Result<(), Diagnostic>,
) -> Result<Exit, Diagnostic> {
    if cli.command.is_some() {
        check_client_variables(env)?;
    }
    let known = |t: &str| Format::from_str(t, true);
    if cli.output.is_none() {
        from_env(env, "KVNODE_OUTPUT", known)?;
    }
    cli.target.fill_from_env(env)?;
    let Some(command) = cli.command else {
        let layers = cli.server.layers()?;
        serve(Settings::from_layers(&layers)?, effective_settings(&layers))?;
        return Ok(Exit::Done);
    };
    if let Some(flag) = cli.server.first() {
        return Err(Diagnostic::new(
            errors::USAGE,
            format!("--{flag} is a server flag"),
            "it was combined with a client command",
            "remove the flag, or remove the command to start a server",
        ));
    }
    let target = ClientOptions { files: cli.server.files(env), ..cli.target }.with_local_settings()?;
    let output = match command {
        Command::Config(c) => c.run()?,
        Command::User(c) => c.run(env)?,
        Command::Completions(c) => c.run(&mut Cli::command()),
        Command::Version => show::version(),
        Command::Certs(c) => c.run()?,
        Command::Copy(c) => block_on(true, c.run(&target, format != Format::Json))??,
        Command::Export(c) => block_on(false, c.run(&target, format))??,
        Command::Import(c) => block_on(true, c.run(&target))??,
        Command::Bench(c) => block_on(true, c.run(&target))??,
        Command::Healthcheck(c) => block_on(false, c.run(&target))??,
        Command::Get(c) => block_on(false, c.run(&target))??,
        Command::Put(c) => block_on(false, c.run(&target))??,
        Command::Del(c) => block_on(false, c.run(&target))??,
        Command::Cas(c) => block_on(false, c.run(&target))??,
        Command::Incr(c) => block_on(false, c.run(&target))??,
        Command::Patch(c) => block_on(false, c.run(&target))??,
        Command::Ls(c) => block_on(false, c.run(&target))??,
        Command::Services(c) => block_on(false, c.run(&target))??,
        Command::Watch(c) => return block_on(false, c.run(&target, format))?,
        Command::Lock(c) => return block_on(false, c.run(&target))?,
        Command::Register(c) => return block_on(false, c.run(&target))?,
        Command::RunUnder(c) => return Err(c.run()),
        Command::Guard(c) => return block_on(false, c.run())?,
        Command::Txn(c) => block_on(false, c.run(&target))??,
        Command::Status(c) => block_on(false, c.run(&target))??,
        Command::Members(c) => block_on(false, c.run(&target))??,
        Command::Ring(c) => block_on(false, c.run(&target))??,
        Command::Locate(c) => block_on(false, c.run(&target))??,
        Command::Leave(c) => block_on(false, c.run(&target))??,
        Command::Remove(c) => block_on(false, c.run(&target))??,
        Command::Upgrade(c) => block_on(false, c.run(&target))??,
        Command::Backup(c) => return c.run(&target, format),
        Command::Restore(c) => block_on(true, c.run(&target, format))??,
        Command::RaiseRevision(c) => block_on(false, c.run(&target))??,
        Command::Data(c) => c.run()?,
        Command::Salvage(c) => block_on(false, c.run(&target))??,
        Command::Dissolve(c) => block_on(false, c.run(&target))??,
    };
    print(&output, format)
}

fn print(output: &Output, format: Format) -> Result<Exit, Diagnostic> {
    output.print(format).or_else(|e| {
        // The reader closed the pipe, as `head` does.
        if e.kind() == std::io::ErrorKind::BrokenPipe {
            return Ok(output.exit);
        }
        if output.has_changed {
            print_stderr(format!("the command succeeded, but its result cannot be printed: {e}"));
            return Ok(output.exit);
        }
        Err(cannot_print(&e))
    })
}

fn stop_signals() -> Result<StopSignals, Diagnostic> {
    let fix = "check the limit on open files";
    StopSignals::new()
        .map_err(|e| Diagnostic::new(errors::INTERNAL, "cannot handle signals", e.to_string(), fix))
}

fn cannot_print(e: &std::io::Error) -> Diagnostic {
    Diagnostic::new(errors::INTERNAL, "cannot print the result", e.to_string(), "check where stdout goes")
}

fn block_on<T>(is_parallel: bool, work: impl Future<Output = T>) -> Result<T, Diagnostic> {
    let mut builder = if is_parallel {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    let runtime = builder.enable_all().build().map_err(|e| {
        Diagnostic::new(
            errors::INTERNAL,
            "cannot start the runtime",
            e.to_string(),
            "check the limits on threads and files",
        )
    })?;
    let done = runtime.block_on(work);
    // Do not wait for a DNS lookup that has timed out.
    runtime.shutdown_background();
    Ok(done)
}

/// Finds the requested output format without clap, so that it also applies to usage errors.
fn requested_format(args: &[OsString], env: Option<&BTreeMap<String, String>>) -> Format {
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

fn usage_error(e: &clap::Error, args: &[OsString], format: Format) -> Exit {
    if matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return match e.print() {
            Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => print_error(&cannot_print(&e), format),
            _ => Exit::Done,
        };
    }
    if e.kind() == ErrorKind::InvalidUtf8 {
        return print_error(&arguments::invalid_utf_8(args), format);
    }
    let text = e.render().to_string();
    let mut lines = text.lines().map(str::trim).filter(|l| !l.is_empty());
    let message = lines.next().unwrap_or("invalid usage").trim_start_matches("error: ").to_owned();
    let rest: Vec<&str> = lines.collect();
    let tip = rest.iter().find_map(|l| l.strip_prefix("tip: "));
    let usage = rest.iter().find_map(|l| l.strip_prefix("Usage: "));
    let details: Vec<&str> = rest
        .iter()
        .filter(|l| !["tip: ", "Usage: ", "For more"].iter().any(|p| l.starts_with(p)))
        .copied()
        .collect();
    let cause = if details.is_empty() { "the command line is not valid".into() } else { details.join(" ") };
    let fix = match (tip, usage) {
        (Some(tip), _) => format!("{tip}; see 'kvnode --help'"),
        (None, Some(usage)) if e.kind() == ErrorKind::InvalidSubcommand => {
            format!("'kvnode --help' lists the commands; usage: {usage}")
        }
        (None, Some(usage)) => format!("follow the usage: {usage}"),
        (None, None) => "see 'kvnode --help'".to_owned(),
    };
    let fix = match (arguments::separator_hint(args, e), tip) {
        (None, _) => fix,
        // The hint replaces clap's own, which is wrong for the value of a flag.
        (Some(hint), Some(tip)) if tip.starts_with("to pass") => hint,
        (Some(hint), Some(tip)) => format!("{tip}; {hint}"),
        (Some(hint), None) => format!("{hint}; otherwise {fix}"),
    };
    print_error(&Diagnostic::new(errors::USAGE, message, cause, fix), format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn an_endpoint_needs_no_port_and_a_wrong_one_is_refused() {
        for (text, expected) in [
            ("10.2.1.3", "10.2.1.3:8000"),
            ("node1:8001", "node1:8001"),
            ("http://node1/", "http://node1:8000"),
            ("https://node1", "https://node1:8000"),
            ("::1", "[::1]:8000"),
            ("[fd00::3]:9000", "[fd00::3]:9000"),
            ("", ""),
        ] {
            assert_eq!(endpoint(text).as_deref(), Ok(expected));
        }
        for wrong in ["10.2.1.3:99999", "node1:http", "a b", "ftp://node1"] {
            assert!(endpoint(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn help_is_at_most_80_columns_wide_and_has_examples() {
        let mut all = vec![Cli::command()];
        while let Some(c) = all.pop() {
            all.extend(c.get_subcommands().filter(|s| s.get_name() != "help").cloned());
            let has_examples = !c.has_subcommands() || c.get_name() == "kvnode";
            let help = c.term_width(80).render_long_help().to_string();
            for line in help.lines() {
                assert!(line.chars().count() <= 80, "{line}");
            }
            assert!(!has_examples || help.matches("\n  kvnode").count() >= 2, "{help}");
        }
    }
}
