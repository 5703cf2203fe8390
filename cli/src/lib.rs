//! The `kvnode` command line: one binary that is server, client, benchmark and health check.
//!
//! `arguments` parses the command line, and `commands` has a module for each command or group of commands.
//! `usage_error` explains a command line that is not valid. The other modules are what commands share, and
//! import no command.

mod addressed;
mod arguments;
mod backups;
mod bulk;
mod child;
mod client_error;
mod commands;
mod confirm;
mod help;
mod input;
mod keys;
mod lease_id;
mod left_behind;
mod local;
mod local_node;
mod lock_variables;
#[doc(hidden)]
pub mod operation;
mod options;
mod outage;
mod output;
mod partial;
mod patch_text;
mod process;
#[cfg(test)]
mod reference;
mod revisions;
mod ring_name;
mod secret_arguments;
mod server_flags;
mod stale;
#[doc(hidden)]
pub mod transfer;
mod usage_error;
mod user_change;
mod user_records;
mod value_types;

use arguments::Cli;
use clap::CommandFactory;
use commands::{Command, Invocation};
use config::{Settings, check_client_variables, environment};
use errors::{Diagnostic, Exit};
use options::Options;
use output::{Format, print_error, print_stderr};
use std::collections::BTreeMap;
use std::process::ExitCode;

/// Runs the server until shutdown.
pub type Serve = fn(Settings) -> Result<(), Diagnostic>;

/// Runs the program, which was built from `commit` if that is known.
pub fn main(serve: Serve, commit: Option<&str>) -> ExitCode {
    // If the arguments have a secret, this first restarts the process to hide it from `ps`.
    let args = secret_arguments::of_this_process();
    let env = environment();
    let format = arguments::requested_format(&args, env.as_ref().ok());
    let exit = match arguments::parse(&args) {
        Err(e) => usage_error::print(&e, &args, format),
        Ok(cli) => match env.and_then(|env| run(cli, &env, format, serve, commit)) {
            Ok(exit) => exit,
            Err(report) => print_error(&report, format),
        },
    };
    ExitCode::from(exit.number())
}

/// Says which flag has no effect on the command, if one was given.
fn ignored_flag(command: &Command, options: &Options, env: &BTreeMap<String, String>) -> Option<String> {
    if options.server.config.is_some() && !matches!(command, Command::Config(_)) {
        return Some("--config is ignored, because it configures a server; pass --endpoint, or --local for a running node's settings".to_owned());
    }
    let flag = options.target.first_flag().filter(|_| command.is_offline(env))?;
    Some(format!("--{flag} is ignored, because this command talks to no node"))
}

/// Runs the command, or the server if there is no command.
fn run(
    cli: Cli,
    env: &BTreeMap<String, String>,
    format: Format,
    serve: Serve,
    commit: Option<&str>,
) -> Result<Exit, Diagnostic> {
    let Cli { mut options, command } = cli;
    // `kvnode dev` ignores the environment, whose variables are meant for other nodes in an application's
    // tests.
    let no_variables = BTreeMap::new();
    let env = if matches!(command, Some(Command::Dev(_))) { &no_variables } else { env };
    if let Some(command) = &command {
        check_client_variables(env)?;
        // An ignored flag is only a warning, because existing scripts pass such flags. With JSON it is left
        // out, because stderr may then have nothing but an error.
        if let Some(warning) = ignored_flag(command, &options, env).filter(|_| format != Format::Json) {
            print_stderr(format!("warning: {warning}"));
        }
    }
    options.fill_from_env(env)?;
    let Some(command) = command else {
        let layers = options.server.layers()?;
        // An empty flag or variable must not silently turn off a protection, the backups or joining.
        config::safeguard::refuse_empty(&layers)?;
        serve(Settings::from_layers(&layers)?)?;
        return Ok(Exit::Done);
    };
    if let Some(flag) = options.server.first() {
        return Err(Diagnostic::new(
            errors::USAGE,
            format!("--{flag} is a server flag"),
            "it was combined with a client command",
            "remove the flag, or remove the command to start a server",
        ));
    }
    let mut target = options.target;
    if let Some(path) = target.empty_token_file().filter(|_| format != Format::Json) {
        print_stderr(format!("warning: the token file {} is empty, and is ignored", path.display()));
    }
    target.files = options.server.files(env);
    target.prints_json = format == Format::Json;
    target.secret_source = options.server.secret(env)?;
    let names_no_node = target.endpoint.iter().all(String::is_empty) && target.local.flatten().is_none();
    let mut target = target.with_local_settings()?;
    if command.needs_secret() {
        target.load_secrets()?;
    }
    let invocation = Invocation {
        target: &target,
        env,
        format,
        config: options.server.config,
        commit,
        serve,
        definition: Cli::command,
    };
    command.run(invocation).map_err(|report| {
        // An error gets what the nodes know about an outage. If the user has named no node, it also lists
        // those that run on this machine.
        let report = outage::explain(report, &target);
        if names_no_node { local::name_running_nodes(report, &target) } else { report }
    })
}
