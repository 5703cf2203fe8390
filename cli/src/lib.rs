//! The command line: one program that is server, client, benchmark and health check.

mod arguments;
mod bench;
mod certs;
mod child;
mod cluster;
mod collected;
mod contained;
mod copy;
mod dissolve;
mod flags;
mod healthcheck;
mod http_client;
mod kv;
mod local;
mod lock;
#[doc(hidden)]
pub mod operation;
mod output;
mod salvage;
mod services;
mod show;
mod trouble;
mod txn;
mod user;

use base::config::CLIENT_PORT;
use base::config::SettingShown;
use base::config::shown;
use base::config::{Settings, check_variables_of_commands, environment, said};
use base::error::{self, Exit, Report};
use base::json;
use base::text::trimmed;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use flags::ServerFlags;
use output::{Format, Output, print_error, tell};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// A peer-to-peer, strongly consistent key-value store.
///
/// Without a command this is the server: it creates a ring, or joins the one of
/// the known hosts. Port 14195 talks to other nodes, port 8000 to clients.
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
    /// How results and errors are printed [env: KVNODE_OUTPUT] [default: plain]
    #[arg(short, long, global = true, value_enum)]
    output: Option<Format>,
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: Option<Command>,
}

/// How a server is reached, before or after the command.
#[derive(Clone, Debug, Args)]
struct Target {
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
    /// How long an operation may take, with all attempts
    /// [env: KVNODE_TIMEOUT] [default: 10s]
    #[arg(long, global = true, value_name = "TIME", help_heading = "Client",
        value_parser = time)]
    timeout: Option<Duration>,
    /// Who asks: a token that 'kvnode user' printed [env: KVNODE_TOKEN]
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "Client")]
    token: Option<String>,
    /// The same in a file, as a mounted secret [env: KVNODE_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Client")]
    token_file: Option<PathBuf>,
    /// Ask the node of this container, or the one with this process id, using
    /// the address, certificate and users file from its own settings
    #[arg(long, global = true, value_name = "PID", require_equals = true, help_heading = "Client")]
    local: Option<Option<u32>>,
    /// Whom it trusts, and who it is.
    #[arg(skip)]
    files: tls::Files,
}

/// A client address, perhaps with `https://` or `http://` before it; the port may be missing. An empty one counts as none.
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
            "\"{address}\" has a zone, which gRPC's addresses cannot have; give another address of the node"
        ));
    }
    base::config::host(address, CLIENT_PORT).map(|h| format!("{scheme}{h}"))
}

/// How long something may take or last, which is never no time at all.
fn time(text: &str) -> Result<Duration, String> {
    match base::config::duration(trimmed(text))? {
        Duration::ZERO => Err("it must be above 0".to_owned()),
        time => Ok(time),
    }
}

/// A value of the environment for a flag that was not given.
fn from_env<T>(
    env: &BTreeMap<String, String>,
    name: &'static str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Option<T>, Report> {
    let Some(text) = said(env, name) else { return Ok(None) };
    parse(text).map(Some).map_err(|cause| {
        let fix = format!("set {name} to a valid value, or unset it; 'kvnode --help' explains it");
        Report::new(error::SETTING_INVALID, format!("the variable {name} is not valid"), cause, fix)
    })
}

impl Target {
    /// Adds what the environment says and no flag did.
    fn complete(&mut self, env: &BTreeMap<String, String>) -> Result<(), Report> {
        if self.endpoint.iter().all(String::is_empty) && self.local.is_none() {
            let all = |t: &str| t.split(',').map(endpoint).collect::<Result<Vec<_>, _>>();
            self.endpoint = from_env(env, "KVNODE_ENDPOINT", all)?.unwrap_or_default();
        }
        if self.timeout.is_none() {
            self.timeout = from_env(env, "KVNODE_TIMEOUT", time)?;
        }
        // Whatever a flag says wins over both variables.
        if self.token.is_none() && self.token_file.is_none() {
            self.token = said(env, "KVNODE_TOKEN").map(str::to_owned);
            self.token_file = said(env, "KVNODE_TOKEN_FILE").map(PathBuf::from);
        }
        if let (None, Some(path)) = (&self.token, &self.token_file) {
            let token = std::fs::read_to_string(path).map_err(|e| {
                let message = format!("cannot read the token in {}", path.display());
                let fix = "name a readable file with --token-file FILE (KVNODE_TOKEN_FILE)";
                Report::new(error::FILE_UNREADABLE, message, e.to_string(), fix)
            })?;
            self.token = Some(token);
        }
        self.token = self.token.take().map(|t| trimmed(&t).to_owned()).filter(|t| !t.is_empty());
        Ok(())
    }

    /// A client of these nodes that waits as long, trusts whom, and says who asks, as the flags have it.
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
    /// Remove a key
    #[command(aliases = ["delete", "rm"])]
    Del(kv::Del),
    /// Write a key if its value is the expected one
    Cas(kv::Cas),
    /// Add to a number
    Incr(kv::Incr),
    /// The keys of a collection, in their order
    #[command(alias = "list")]
    Ls(collected::Ls),
    /// What changes in a collection, as it does
    Watch(collected::Watch),
    /// Run a command that only one process at a time runs
    Lock(lock::Lock),
    /// Say where a service is, for as long as it is healthy
    Register(services::Register),
    /// The services that are healthy
    Services(services::Services),
    #[command(hide = true)]
    RunUnder(child::RunUnder),
    #[command(hide = true)]
    Guard(child::Guard),
    /// Several operations that take effect together or not at all
    Txn(txn::Txn),
    /// The node and its ring in short; exit 8 if something is to be looked at
    Status(cluster::Status),
    /// The members of the ring
    Members(cluster::Members),
    /// Who owns which piece of the ring
    Ring(cluster::Ring),
    /// Where the replicas of a key are
    Locate(cluster::Locate),
    /// Make a node hand over everything and leave its ring
    Leave(cluster::Leave),
    /// Decide anew, from what is left, what has lost its quorum
    Salvage(salvage::Salvage),
    /// Give up this ring's data for those of another ring that it meets
    Dissolve(dissolve::Dissolve),
    /// Copy all data of one ring into another, while both serve
    Copy(copy::Copy),
    /// Measure a running ring
    Bench(bench::Bench),
    /// Make certificates: an authority, nodes and clients
    Certs(certs::Certs),
    /// Exit 0 if the node on this machine is ready, else 1
    Healthcheck(healthcheck::Healthcheck),
    /// Write the file that says who may do what
    User(user::User),
    /// The settings of the server
    Config(show::Config),
    /// A completion script for a shell
    Completions(show::Completions),
    /// The version of this program
    #[command(after_help = "Examples:\n  kvnode version\n  kvnode version -o json")]
    Version,
}

/// Runs the program; `serve` runs the server until it is told to stop.
pub fn main(serve: fn(Settings, Vec<SettingShown>) -> Result<(), Report>) -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let env = environment();
    let format = wanted_format(&args, env.as_ref().ok());
    let exit = match parse(&args) {
        Err(e) => wrong_usage(&e, &args, format),
        Ok(cli) => match env.and_then(|env| run(cli, &env, format, serve)) {
            Ok(exit) => exit,
            Err(report) => print_error(&report, format),
        },
    };
    ExitCode::from(exit.number())
}

/// The arguments; a server is not told where a server is.
fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = arguments::matches(args)?;
    if matches.subcommand().is_none() {
        for flag in ["endpoint", "timeout", "token", "token_file", "local"] {
            if matches.value_source(flag) == Some(ValueSource::CommandLine) {
                let flag = flag.replace('_', "-");
                let text = format!("--{flag} is for commands as 'status'; a server is told --join HOST");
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
    serve: fn(Settings, Vec<SettingShown>) -> Result<(), Report>,
) -> Result<Exit, Report> {
    if cli.command.is_some() {
        check_variables_of_commands(env)?;
    }
    let known = |t: &str| Format::from_str(t, true);
    if cli.output.is_none() {
        from_env(env, "KVNODE_OUTPUT", known)?;
    }
    cli.target.complete(env)?;
    let Some(command) = cli.command else {
        let layers = cli.server.layers()?;
        serve(Settings::from_layers(&layers)?, shown(&layers))?;
        return Ok(Exit::Done);
    };
    if let Some(flag) = cli.server.first() {
        return Err(Report::new(
            error::USAGE,
            format!("--{flag} is a flag of the server"),
            "it was given together with a command that is not the server",
            "drop it, or drop the command to start a server",
        ));
    }
    let target = Target { files: cli.server.files(env), ..cli.target }.with_local_settings()?;
    let output = match command {
        Command::Config(c) => c.run()?,
        Command::User(c) => c.run(env)?,
        Command::Completions(c) => c.run(&mut Cli::command()),
        Command::Version => show::version(),
        Command::Certs(c) => c.run()?,
        Command::Copy(c) => block_on(true, c.run(&target, cli.output != Some(Format::Json)))??,
        Command::Bench(c) => block_on(true, c.run(&target))??,
        Command::Healthcheck(c) => block_on(false, c.run(&target))??,
        Command::Get(c) => block_on(false, c.run(&target))??,
        Command::Put(c) => block_on(false, c.run(&target))??,
        Command::Del(c) => block_on(false, c.run(&target))??,
        Command::Cas(c) => block_on(false, c.run(&target))??,
        Command::Incr(c) => block_on(false, c.run(&target))??,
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
        Command::Salvage(c) => block_on(false, c.run(&target))??,
        Command::Dissolve(c) => block_on(false, c.run(&target))??,
    };
    print(&output, format)
}

fn print(output: &Output, format: Format) -> Result<Exit, Report> {
    output.print(format).or_else(|e| {
        // Whoever read has seen enough.
        if e.kind() == std::io::ErrorKind::BrokenPipe {
            return Ok(output.exit);
        }
        if output.has_changed {
            tell(format!("done, but the result cannot be printed: {e}"));
            return Ok(output.exit);
        }
        Err(cannot_print(&e))
    })
}

fn cannot_print(e: &std::io::Error) -> Report {
    Report::new(error::INTERNAL, "cannot print the result", e.to_string(), "check where stdout goes")
}

fn block_on<T>(is_parallel: bool, work: impl Future<Output = T>) -> Result<T, Report> {
    let mut builder = if is_parallel {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    let runtime = builder.enable_all().build().map_err(|e| {
        Report::new(
            error::INTERNAL,
            "cannot start the runtime",
            e.to_string(),
            "check the limits on threads and files",
        )
    })?;
    let done = runtime.block_on(work);
    // Nobody waits for the look-up of a name that took too long.
    runtime.shutdown_background();
    Ok(done)
}

/// The format asked for, as far as it can be seen in arguments that may be wrong.
fn wanted_format(args: &[OsString], env: Option<&BTreeMap<String, String>>) -> Format {
    // What stands behind `--` belongs to a value, or to a command that is run.
    let args: Vec<_> = args.iter().map(|a| a.to_string_lossy()).take_while(|a| a.as_ref() != "--").collect();
    let after =
        |flag: &str| args.iter().position(|a| a == flag).and_then(|i| args.get(i + 1)).map(AsRef::as_ref);
    let joined = args.iter().find_map(|a| a.strip_prefix("--output=").or_else(|| a.strip_prefix("-o")));
    let joined = joined.filter(|v| !v.is_empty()).map(|v| v.trim_start_matches('='));
    let variable = || env.and_then(|env| said(env, "KVNODE_OUTPUT"));
    let said = after("-o").or_else(|| after("--output")).or(joined).or_else(variable);
    said.and_then(|t| Format::from_str(t, true).ok()).unwrap_or_default()
}

fn wrong_usage(e: &clap::Error, args: &[OsString], format: Format) -> Exit {
    if matches!(e.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) {
        return match e.print() {
            Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => print_error(&cannot_print(&e), format),
            _ => Exit::Done,
        };
    }
    if e.kind() == ErrorKind::InvalidUtf8 {
        return print_error(&arguments::not_text(args), format);
    }
    let text = e.render().to_string();
    let mut lines = text.lines().map(str::trim).filter(|l| !l.is_empty());
    let message = lines.next().unwrap_or("wrong usage").trim_start_matches("error: ").to_owned();
    let rest: Vec<&str> = lines.collect();
    let tip = rest.iter().find_map(|l| l.strip_prefix("tip: "));
    let usage = rest.iter().find_map(|l| l.strip_prefix("Usage: "));
    let details: Vec<&str> = rest
        .iter()
        .filter(|l| !["tip: ", "Usage: ", "For more"].iter().any(|p| l.starts_with(p)))
        .copied()
        .collect();
    let cause =
        if details.is_empty() { "the command line cannot be understood".into() } else { details.join(" ") };
    let fix = match (tip, usage) {
        (Some(tip), _) => format!("{tip}; 'kvnode --help' lists everything"),
        (None, Some(usage)) if e.kind() == ErrorKind::InvalidSubcommand => {
            format!("'kvnode --help' lists the commands; use it as: {usage}")
        }
        (None, Some(usage)) => format!("use it as: {usage}"),
        (None, None) => "'kvnode --help' lists everything".to_owned(),
    };
    let fix = match (arguments::separator_hint(args, e), tip) {
        (None, _) => fix,
        // The hint replaces clap's own, which is wrong for the value of a flag.
        (Some(hint), Some(tip)) if tip.starts_with("to pass") => hint,
        (Some(hint), Some(tip)) => format!("{tip}; {hint}"),
        (Some(hint), None) => format!("{hint}; otherwise {fix}"),
    };
    print_error(&Report::new(error::USAGE, message, cause, fix), format)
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
