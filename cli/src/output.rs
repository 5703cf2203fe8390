//! Command output in plain, JSON and table format.
//!
//! Invariants:
//! 1. Data goes to stdout. Everything else, including errors, goes to stderr.
//! 2. Every command supports all three formats.
//! 3. Stored values cannot inject terminal escape sequences: not on a terminal, in JSON, in a table or on
//!    stderr. Pipes and files receive plain output unmodified.
//! 4. A failed write to stderr is ignored. A failed write to stdout does not turn an applied change into a
//!    failure.
//! 5. Pipes and files receive exact sizes, and each column stays where it is. A new column goes last.
//! 6. A file that receives a secret, a token, an export or a backup through stdout is first closed to other
//!    users.

use clap::ValueEnum;
use core::fmt;
use errors::text::{escape_for_terminal, escape_json_controls};
use errors::{Diagnostic, Exit, rounded_size_text};
use serde_json::{Value as Json, json};
use std::fs::{File, Permissions};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::sync::LazyLock;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// Plain text, for terminals and pipes.
    #[default]
    Plain,
    /// One JSON document.
    Json,
    /// Aligned columns with a header.
    Table,
}

/// The result of a command in every format.
#[derive(Clone, Debug)]
pub(super) struct Output {
    pub(super) plain: Vec<u8>,
    pub(super) json: Json,
    /// The header, followed by the rows.
    pub(super) table: Vec<Vec<String>>,
    /// Messages for stderr, before the result. Neither these nor `notes` are printed with JSON.
    pub(super) warnings: Vec<String>,
    /// Messages for stderr, after the result.
    pub(super) notes: Vec<String>,
    pub(super) exit: Exit,
    /// Whether the command changed state, and so has succeeded even if its output cannot be printed.
    pub(super) has_changed: bool,
    /// Whether the command has printed its result itself.
    pub(super) is_silent: bool,
}

/// Writes a line to stderr, ignoring errors.
pub(super) fn print_stderr(line: impl fmt::Display) {
    // If the line is JSON, escaping its control characters in this way keeps it valid.
    let line = escape_json_controls(without_secrets(&line.to_string()));
    // There is nowhere left to report a failure.
    let _ = writeln!(io::stderr().lock(), "{}", escape_for_terminal(line.as_bytes()));
}

/// Messages repeat their arguments, and a secret or a credential may have been passed in place of another
/// one.
fn without_secrets(text: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c);
    let mut shown = String::with_capacity(text.len());
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        let is_hidden =
            tls::line::contains_secret(word) || tls::line::is_of_kind(word, tls::line::CREDENTIAL);
        shown.extend([if is_hidden { "(hidden)" } else { word }, &part[word.len()..]]);
    }
    shown
}

impl Output {
    /// Creates a successful result from its three representations.
    pub(super) fn new(plain: impl Into<String>, json: Json, table: Vec<Vec<String>>) -> Output {
        let mut plain: String = plain.into();
        if !plain.is_empty() && !plain.ends_with('\n') {
            plain.push('\n');
        }
        Output {
            plain: plain.into_bytes(),
            json,
            table,
            warnings: Vec::new(),
            notes: Vec::new(),
            exit: Exit::Done,
            has_changed: false,
            is_silent: false,
        }
    }

    /// Prints the result and returns the exit code.
    pub(super) fn print(&self, format: Format) -> io::Result<Exit> {
        if self.is_silent {
            return Ok(self.exit);
        }
        if format != Format::Json {
            self.warnings.iter().for_each(|warning| print_stderr(format!("warning: {warning}")));
        }
        let mut out = io::stdout().lock();
        match format {
            Format::Plain if out.is_terminal() => {
                out.write_all(escape_for_terminal(&self.plain).as_bytes())?
            }
            Format::Plain => out.write_all(&self.plain)?,
            Format::Json => writeln!(out, "{}", escape_json_controls(self.json.to_string()))?,
            Format::Table => {
                out.write_all(escape_for_terminal(columns(&self.table).as_bytes()).as_bytes())?
            }
        }
        out.flush()?;
        if format != Format::Json {
            self.notes.iter().for_each(print_stderr);
        }
        Ok(self.exit)
    }

    /// Prints it to stderr, for a command whose data goes to stdout.
    pub(super) fn print_to_stderr(&self, format: Format) {
        if format == Format::Json {
            return print_stderr(&self.json);
        }
        print_stderr(String::from_utf8_lossy(&self.plain).trim_end());
        self.notes.iter().for_each(print_stderr);
    }

    /// Replaces the notes with these warnings. The exit code becomes 8 if there are any, and otherwise 0.
    pub(super) fn with_findings(self, notes: Vec<String>) -> Output {
        Output { exit: if notes.is_empty() { Exit::Done } else { Exit::Findings }, notes, ..self }
    }
}

/// If stdout is a regular file, takes all permissions from its group and from other users. A shell creates it
/// readable by all.
pub(super) fn make_stdout_private() -> Result<(), Diagnostic> {
    let restrict = || -> io::Result<()> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        let mode = metadata.permissions().mode();
        if !metadata.is_file() || mode & 0o077 == 0 {
            return Ok(());
        }
        match file.set_permissions(Permissions::from_mode(mode & 0o700)) {
            // The file's owner has shared it with this user and a group, which no shell does by default.
            Err(_) if mode & 0o004 == 0 => Ok(()),
            result => result,
        }
    };
    restrict().map_err(|e| {
        Diagnostic::new(
            errors::FILE_UNREADABLE,
            "standard output is a file that every user can read; nothing was written",
            format!("its mode cannot be changed: {e}"),
            "create the file with mode 0600 first, or pipe the output to a command that writes it",
        )
    })
}

/// Whether stdout goes to a program or a file, and not to a person.
pub(super) fn is_piped() -> bool {
    static IS_PIPED: LazyLock<bool> = LazyLock::new(|| !io::stdout().is_terminal());
    *IS_PIPED
}

/// A size in a column of stdout: "1.5KiB" on a terminal, and otherwise "1536".
pub(super) fn size_cell(bytes: u64) -> String {
    if is_piped() { bytes.to_string() } else { rounded_size_text(bytes) }
}

/// A size in a sentence of stdout: "1.5KiB" on a terminal, and otherwise "1536 bytes".
pub(super) fn size_phrase(bytes: u64) -> String {
    if is_piped() { format!("{bytes} bytes") } else { rounded_size_text(bytes) }
}

/// Builds a table from a header and rows.
pub(super) fn rows(head: &[&str], rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    let mut all = vec![head.iter().map(|h| (*h).to_owned()).collect()];
    all.extend(rows);
    all
}

/// A table of the members `names` of `json`, one per row.
pub(super) fn rows_of(head: &[&str], json: &Json, names: &[&str]) -> Vec<Vec<String>> {
    let text = |value: &Json| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    rows(head, names.iter().map(|name| vec![(*name).to_owned(), text(&json[name])]).collect())
}

/// Renders a table as aligned columns, two spaces apart.
pub(super) fn columns(table: &[Vec<String>]) -> String {
    aligned(table, &mut Vec::new())
}

/// Renders rows with columns of at least these widths, which it raises as needed.
fn aligned(table: &[Vec<String>], widths: &mut Vec<usize>) -> String {
    for row in table {
        widths.resize(widths.len().max(row.len()), 0);
        widths.iter_mut().zip(row).for_each(|(width, cell)| *width = cell.chars().count().max(*width));
    }
    let mut out = String::new();
    for row in table {
        let mut line = String::new();
        for (index, (cell, width)) in row.iter().zip(&*widths).enumerate() {
            line.push_str(cell);
            if index + 1 < row.len() {
                line.push_str(&" ".repeat(width.saturating_sub(cell.chars().count()) + 2));
            }
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// A table that is printed in parts. A column widens when a later part needs it.
#[derive(Debug)]
pub(super) struct TableStream {
    head: Option<Vec<String>>,
    widths: Vec<usize>,
}

impl TableStream {
    pub(super) fn new(head: Vec<String>) -> TableStream {
        TableStream { head: Some(head), widths: Vec::new() }
    }

    /// Renders the next rows, after the header if they are the first.
    pub(super) fn render(&mut self, rows: impl Iterator<Item = Vec<String>>) -> String {
        aligned(&self.head.take().into_iter().chain(rows).collect::<Vec<_>>(), &mut self.widths)
    }
}

/// Prints a part of a result at once. Returns false if the reader has closed the pipe.
pub(super) fn print_now(text: &str, format: Format) -> Result<bool, Diagnostic> {
    let mut out = io::stdout().lock();
    let written = match format {
        Format::Plain if !out.is_terminal() => out.write_all(text.as_bytes()),
        Format::Plain | Format::Table => out.write_all(escape_for_terminal(text.as_bytes()).as_bytes()),
        Format::Json => out.write_all(escape_json_controls(text.to_owned()).as_bytes()),
    };
    match written.and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        Err(e) => Err(cannot_print(&e)),
    }
}

/// Prints an error to stderr and returns its exit code.
pub(super) fn print_error(report: &Diagnostic, format: Format) -> Exit {
    match format {
        Format::Plain => print_stderr(report),
        Format::Json => print_stderr(error_json(report)),
        Format::Table => {
            let texts = [report.code.code, &report.message, &report.cause, &report.fix].map(str::to_owned);
            let table = rows(&["CODE", "MESSAGE", "CAUSE", "FIX"], vec![texts.to_vec()]);
            print_stderr(columns(&table).trim_end());
        }
    }
    report.code.exit
}

fn error_json(r: &Diagnostic) -> Json {
    json!({
        "error": {
            "code": r.code.code,
            "reason": r.code.reason,
            "message": r.message,
            "cause": r.cause,
            "fix": r.fix,
            "outcome": r.code.outcome.as_str(),
            "exit": r.code.exit.number(),
            "facts": r.details,
        }
    })
}

/// The result of a command that has written one key.
pub(super) fn written(what: &str, key: &str, version: u64) -> Output {
    let json = json!({ "key": key, "version": version });
    let table = rows(&["KEY", "VERSION"], vec![vec![errors::key_text(key), version.to_string()]]);
    let mut output = Output::new("", json, table);
    output.notes.push(format!("{what}, version {version}"));
    output.has_changed = true;
    output
}

/// Prints the result of a command, and returns its exit code.
pub(super) fn print(output: &Output, format: Format) -> Result<Exit, Diagnostic> {
    output.print(format).or_else(|e| {
        // The reader closed the pipe, as `head` does.
        if e.kind() == io::ErrorKind::BrokenPipe {
            return Ok(output.exit);
        }
        if output.has_changed {
            print_stderr(format!("the command succeeded, but its result cannot be printed: {e}"));
            return Ok(output.exit);
        }
        Err(cannot_print(&e))
    })
}

/// The error for a failed write to stdout.
pub(super) fn cannot_print(e: &io::Error) -> Diagnostic {
    Diagnostic::new(errors::INTERNAL, "cannot print the result", e.to_string(), "check where stdout goes")
}
