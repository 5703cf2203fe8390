//! A driver is a small program around one client library. It answers each line of its input with one line.
//!
//! | command | what it does |
//! |---|---|
//! | `get KEY` | Answers with a number, which is 0 for a missing key |
//! | `put KEY WORDS`, `value KEY` | Writes a [value](super::values), and answers with it |
//! | `add KEY` | Adds 1 with a single write |
//! | `transfer FROM TO` | Moves 1 in a transaction that reads both keys first |
//! | `commit FROM TO RECEIPT` | Moves 1 in one call, which also creates a key that must not exist |
//! | `locked KEY` | Takes and releases a lock of that name with a TTL of an hour |
//! | `lock NAME SECONDS`, `held` | Takes a lock, and says whether it still has it |
//! | `watch COLLECTION`, `next` | Starts a watch, and answers with the key of its next change |
//! | `cancel MICROSECONDS COMMAND` | Runs a command, and cancels it after that time |
//! | `fork`, `exit` | In Python, has a child process answer the commands until it exits |
//!
//! The answer is `ok` with any value, or `not-applied` or `unknown` with the error.

use super::rust_driver;
use super::site::TIMEOUT;
use crate::languages::build_go;
use harness::Res;
use harness::binary::{scratch, workspace};
use harness::poll::ensure;
use std::fs::File;
use std::io::{BufRead, BufReader, PipeWriter, Write, pipe};
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, channel};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Language {
    Rust,
    Go,
    Python,
    Asyncio,
}

impl Language {
    pub(super) const ALL: [Language; 4] = [Language::Rust, Language::Go, Language::Python, Language::Asyncio];

    /// The driver's program. That of Rust is a thread.
    fn command(self) -> Res<Option<Command>> {
        let folder = workspace().join("tests/e2e/suite/client_faults");
        match self {
            Language::Rust => Ok(None),
            Language::Go => Ok(Some(Command::new(build_go("driver", &[folder.join("driver.go")])?))),
            Language::Python | Language::Asyncio => {
                let mut python = Command::new("python3");
                python.env("PYTHONPATH", workspace().join("client/python/src")).arg("-B");
                python.arg(folder.join("driver.py")).arg(format!("{self:?}"));
                Ok(Some(python))
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Done(String),
    NotApplied(String),
    Unknown(String),
}

pub(super) struct Driver {
    pub(super) language: Language,
    commands: PipeWriter,
    replies: Receiver<String>,
    process: Option<Child>,
}

impl Driver {
    pub(super) fn start(language: Language, endpoints: &str, credential: Option<String>) -> Res<Driver> {
        let failed = |e: std::io::Error| format!("cannot start the driver for {language:?}: {e}");
        let ((input, commands), (answers, output)) = (pipe().map_err(failed)?, pipe().map_err(failed)?);
        let process = if let Some(mut command) = language.command()? {
            let log = File::create(scratch("logs")?.join(format!("{language:?}.log"))).map_err(failed)?;
            command.arg(endpoints).arg(credential.unwrap_or_default());
            Some(command.stdin(input).stdout(output).stderr(log).spawn().map_err(failed)?)
        } else {
            rust_driver::spawn(endpoints, credential, input, output)?;
            None
        };
        let (sender, replies) = channel();
        let mut lines = BufReader::new(answers).lines().map_while(Result::ok);
        std::thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        Ok(Driver { language, commands, replies, process })
    }

    pub(super) fn ask(&mut self, command: &str) -> Res<Reply> {
        let failed = |why: String| format!("'{command}' got no answer: {why}; see the driver's log");
        writeln!(self.commands, "{command}").map_err(|e| failed(e.to_string()))?;
        let line = self.replies.recv_timeout(TIMEOUT).map_err(|e| failed(e.to_string()))?;
        match line.split_once(' ').unwrap_or((&line, "")) {
            ("ok", value) => Ok(Reply::Done(value.to_owned())),
            ("not-applied", error) => Ok(Reply::NotApplied(error.to_owned())),
            ("unknown", error) => Ok(Reply::Unknown(error.to_owned())),
            _ => Err(failed(line.clone())),
        }
    }

    pub(super) fn expect(&mut self, command: &str, value: &str) -> Res<()> {
        let reply = self.ask(command)?;
        ensure(reply == Reply::Done(value.to_owned()), || {
            format!("'{command}' gave {reply:?}, not {value:?}")
        })
    }

    pub(super) fn expect_refusal(&mut self, command: &str, code: &str) -> Res<()> {
        let reply = self.ask(command)?;
        let is_refused = matches!(&reply, Reply::NotApplied(error) if error.contains(code));
        ensure(is_refused, || format!("'{command}' gave {reply:?} instead of a refusal {code}"))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // It may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
