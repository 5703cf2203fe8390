//! The command line, as a person or script uses it.

use crate::Res;
use crate::load::{Client, Connect, WriteOutcome};
use crate::process::{bare_command, without_settings};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

/// The result of running the program.
#[derive(Debug)]
pub struct Output {
    /// The exit code; none if a signal ended it.
    pub code: Option<i32>,
    /// Standard output without the last line end.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

/// Runs `kvnode` with these arguments.
pub fn run(args: &[&str]) -> Res<Output> {
    run_with(args, &[])
}

/// Runs `kvnode` with these arguments and variables.
pub fn run_with(args: &[&str], env: &[(&str, &str)]) -> Res<Output> {
    output(bare_command()?, args, env)
}

/// Like [`run_with`], but with another build of the program.
pub fn run_program(program: &Path, args: &[&str], env: &[(&str, &str)]) -> Res<Output> {
    output(without_settings(Command::new(program)), args, env)
}

fn output(mut command: Command, args: &[&str], env: &[(&str, &str)]) -> Res<Output> {
    let out = command
        .args(args)
        .envs(env.iter().copied())
        .output()
        .map_err(|e| format!("cannot run kvnode: {e}"))?;
    let text = |b: &[u8]| String::from_utf8_lossy(b).trim_end_matches('\n').to_owned();
    Ok(Output { code: out.status.code(), stdout: text(&out.stdout), stderr: text(&out.stderr) })
}

fn done(args: &[&str]) -> Res<Output> {
    let out = run(args)?;
    match out.code {
        Some(0) => Ok(out),
        code => Err(format!("kvnode {} ended with {code:?}: {} {}", args.join(" "), out.stdout, out.stderr)),
    }
}

/// `kvnode put`.
pub fn put(endpoint: &str, key: &str, value: &str) -> Res<()> {
    done(&["put", "--endpoint", endpoint, key, value]).map(|_| ())
}

/// `kvnode get` of an existing key.
pub fn get(endpoint: &str, key: &str) -> Res<String> {
    done(&["get", "--endpoint", endpoint, key]).map(|o| o.stdout)
}

/// Parses what a command prints with `-o json`. Exit code 8 (degraded ring) also counts as success.
pub fn json(args: &[&str]) -> Res<Value> {
    let out = run(&[args, &["-o", "json"]].concat())?;
    if !matches!(out.code, Some(0 | 8)) {
        return Err(format!(
            "kvnode {} ended with {:?}: {} {}",
            args.join(" "),
            out.code,
            out.stdout,
            out.stderr
        ));
    }
    serde_json::from_str(&out.stdout)
        .map_err(|e| format!("kvnode {} -o json: {e}: {}", args.join(" "), out.stdout))
}

/// Clients that run the command line once per operation: slow, and exactly what a script does.
pub fn by_command_line() -> Connect {
    Arc::new(|endpoint| Box::new(CommandLine { endpoint: endpoint.to_owned() }))
}

struct CommandLine {
    endpoint: String,
}

impl Client for CommandLine {
    fn put(&mut self, key: &str, value: &str) -> WriteOutcome {
        match run(&["put", "--endpoint", &self.endpoint, key, value]) {
            Err(e) => WriteOutcome::NotDone(e),
            Ok(out) => match out.code {
                Some(0) => WriteOutcome::Done,
                Some(2 | 4 | 6 | 7) => WriteOutcome::NotDone(out.stderr),
                _ => WriteOutcome::Unknown(out.stderr),
            },
        }
    }

    fn get(&mut self, key: &str) -> Res<Option<String>> {
        let out = run(&["get", "--endpoint", &self.endpoint, key])?;
        match out.code {
            Some(0) => Ok(Some(out.stdout)),
            Some(3) => Ok(None),
            code => Err(format!("get {key} at {}: exit {code:?}: {}", self.endpoint, out.stderr)),
        }
    }
}
