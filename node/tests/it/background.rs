//! Commands that run in the background of a test, with a scratch directory for their scripts.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::launch::wait;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A process that is killed when the test ends. `kvnode` is on its PATH.
pub(crate) struct Background {
    child: Child,
    pub(crate) directory: PathBuf,
}

impl Background {
    /// `command` is the arguments of `env`.
    pub(crate) fn start(endpoints: &str, command: &[&str]) -> Background {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let directory =
            std::env::temp_dir().join(format!("kvnode-background-{}-{number}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let programs = Path::new(env!("CARGO_BIN_EXE_kvnode")).parent().unwrap();
        let output = File::create(directory.join("output")).unwrap();
        let mut process = Command::new("env");
        process.args(command).current_dir(&directory).env_clear();
        process
            .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
            .env("KVNODE_ENDPOINT", endpoints);
        process.stdin(Stdio::piped()).stdout(output.try_clone().unwrap()).stderr(output);
        Background { child: process.spawn().unwrap(), directory }
    }

    /// A file in its working directory, or nothing if it is not there yet.
    pub(crate) fn file(&self, name: &str) -> String {
        fs::read_to_string(self.directory.join(name)).unwrap_or_default()
    }

    /// Its standard output and standard error.
    pub(crate) fn output(&self) -> String {
        self.file("output")
    }

    pub(crate) fn await_output(&self, text: &str) {
        wait(&format!("it prints {text:?}"), || self.output().contains(text));
    }

    pub(crate) fn input(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn signal(&self, name: &str) {
        harness::daemon::signal(name, &[self.child.id()]).unwrap();
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        wait("it exits", || !self.is_running());
        self.child.wait().unwrap().code()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("a background command printed:\n{}", self.output());
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Sends a signal to the process whose ID a script has written down.
pub(crate) fn signal(pid: &str, signal: Signal) {
    kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), signal).unwrap();
}
