//! A driver is a small program around one client library. It answers each line of its input with one line.
//!
//! | command | what it does |
//! |---|---|
//! | `get KEY` | Answers with a number, which is 0 for a missing key |
//! | `put KEY WORDS`, `value KEY` | Writes a [value](super::values), and answers with it |
//! | `add KEY` | Adds 1 with a single write |
//! | `burst PREFIX CALLS` | Makes a [burst](super::bursts) of single writes at once, and answers with their outcomes. A blocking client makes one |
//! | `transfer FROM TO` | Moves 1 in a transaction that reads both keys first |
//! | `commit FROM TO RECEIPT` | Moves 1 in one call, which also creates a key that must not exist |
//! | `count SPACE FORM KEY SECONDS` | Makes a [counted call](super::effects). Its function waits that long after its reads, and writes nothing if a counter is no number |
//! | `locked KEY` | Takes and releases a lock of that name with a TTL of an hour |
//! | `lock NAME SECONDS`, `held` | Takes a lock, and says whether it still has it |
//! | `watch COLLECTION`, `next` | Starts a watch, and answers with the key of its next change |
//! | `cancel MICROSECONDS COMMAND` | Runs a command, and cancels it after that time |
//! | `fork`, `exit` | In Python, has a child process answer the commands until it exits |
//!
//! Where a library has no mixed transaction in one call, `count Mixed OneCall` runs a function that reads
//! nothing.
//!
//! The answer is `ok` with any value, or `not-applied` or `unknown` with the error.

use super::site::TIMEOUT;
use super::{command_line_driver, rust_driver};
use crate::languages::build_go_with;
use harness::Res;
use harness::binary::{scratch, target_dir, workspace};
use harness::daemon::output;
use harness::poll::ensure;
use harness::release::Release;
use std::fs::File;
use std::io::{BufRead, BufReader, PipeWriter, Write, pipe};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// The client that a driver uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Language {
    Rust,
    Go,
    Python,
    Asyncio,
    CommandLine,
    OldGo,
    OldPython,
    /// A wrong client, which sends its commit with a new id after an error.
    NewId,
    /// A wrong client, which sends its commit with a new point after an error.
    NewPoint,
}

impl Language {
    /// The libraries.
    pub(super) const ALL: [Language; 4] = [Language::Rust, Language::Go, Language::Python, Language::Asyncio];
    pub(super) const WITH_COMMAND_LINE: [Language; 5] =
        [Language::Rust, Language::Go, Language::Python, Language::Asyncio, Language::CommandLine];
    pub(super) const OF_PREVIOUS_RELEASE: [Language; 2] = [Language::OldGo, Language::OldPython];
    pub(super) const WRONG: [Language; 2] = [Language::NewId, Language::NewPoint];

    /// The driver's program. Those of Rust and of the command line are threads.
    fn command(self) -> Res<Option<Command>> {
        static GO: OnceLock<Res<PathBuf>> = OnceLock::new();
        let folder = workspace().join("tests/e2e/suite/client_faults");
        let go = |name, checkout: PathBuf| build_go_with(name, &checkout, &[folder.join("driver.go")]);
        let python = |script, checkout: PathBuf| {
            let mut python = Command::new("python3");
            python.env("PYTHONPATH", checkout.join("client/python/src"));
            // A scenario may start a dozen drivers, which should not each compile the package.
            python.env("PYTHONPYCACHEPREFIX", target_dir().join("python/cache"));
            python.env_remove("PYTHONDONTWRITEBYTECODE");
            python.arg(folder.join(script)).arg(format!("{self:?}"));
            python
        };
        Ok(Some(match self {
            Language::Rust | Language::CommandLine => return Ok(None),
            Language::Go => Command::new(GO.get_or_init(|| go("driver", workspace().into())).clone()?),
            Language::Python | Language::Asyncio => python("driver.py", workspace().into()),
            Language::OldGo => Command::new(go("old-driver", old_clients()?)?),
            Language::OldPython => python("driver.py", old_clients()?),
            Language::NewId | Language::NewPoint => python("wrong_driver.py", workspace().into()),
        }))
    }
}

/// Extracts the libraries of the previous release.
fn old_clients() -> Res<PathBuf> {
    let (folder, commit) = (scratch("previous-clients")?, Release::previous()?.commit);
    let extract = format!("git archive {commit} client/go client/python | tar -x -C \"$0\"");
    output(Command::new("sh").args(["-c", &extract]).arg(&folder).current_dir(workspace())).map(|_| folder)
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
            // Several drivers may share it.
            let log = scratch("logs")?.join(format!("{language:?}.log"));
            let log = File::options().create(true).append(true).open(log).map_err(failed)?;
            command.arg(endpoints).arg(credential.unwrap_or_default());
            Some(command.stdin(input).stdout(output).stderr(log).spawn().map_err(failed)?)
        } else if language == Language::CommandLine {
            command_line_driver::spawn(endpoints.to_owned(), input, output);
            None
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
        self.ask_slow(command, Duration::ZERO)
    }

    /// The same for a command that waits this long.
    pub(super) fn ask_slow(&mut self, command: &str, wait: Duration) -> Res<Reply> {
        let failed = |why: String| format!("'{command}' got no answer: {why}; see the driver's log");
        writeln!(self.commands, "{command}").map_err(|e| failed(e.to_string()))?;
        let line = self.replies.recv_timeout(wait + TIMEOUT).map_err(|e| failed(e.to_string()))?;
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
