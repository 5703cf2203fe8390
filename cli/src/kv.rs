//! `get`, `put`, `del`, `cas`, `incr`.

use super::client_error::{diagnose, not_found};
use super::output::{Output, rows};
use super::stale::StaleFlags;
use super::{ClientOptions, collection, json, json_input};
use clap::Args;
use client::{Client, Condition, Data, Error, Stale, Value};
use errors::Diagnostic;
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;
use text::decode;

/// Reads a file, or stdin if the path is `-`.
fn read_file(path: &Path) -> Result<Vec<u8>, Diagnostic> {
    let mut bytes = Vec::new();
    // The buffer grows by doubling, and its contents are copied once more.
    let bytes_max = json_input::bytes_max() / 2;
    let read = match path.as_os_str().to_str() {
        Some("-") => std::io::stdin().lock().take(bytes_max + 1).read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|f| f.take(bytes_max + 1).read_to_end(&mut bytes)),
    };
    let read = read.and_then(|length| match u64::try_from(length).is_ok_and(|length| length <= bytes_max) {
        true => Ok(()),
        false => Err(std::io::Error::other(format!("it is longer than {}", errors::size_text(bytes_max)))),
    });
    read.map(|()| bytes).map_err(|e| {
        let message = format!("cannot read {}", path.display());
        Diagnostic::new(
            errors::FILE_UNREADABLE,
            message,
            e.to_string(),
            "pass a readable file, or '-' for stdin",
        )
    })
}

/// Reads a file or stdin as text, without lossy decoding.
pub(super) fn read_text(path: &Path) -> Result<String, Diagnostic> {
    decode(&read_file(path)?).map_err(|e| {
        let message = format!("{} is not UTF-8 text", path.display());
        Diagnostic::new(errors::FILE_UNREADABLE, message, e.to_string(), e.fix())
    })
}

/// Converts a string value to bytes, the type that `put --file` writes.
pub(super) fn text_as_bytes(value: &Value) -> Option<Value> {
    value.as_str().map(|t| Value::bytes(t.as_bytes()))
}

/// Describes a value for an error message: `the string "5"`.
fn describe_value(value: &Value) -> String {
    let shown = errors::abbreviate(&json::to_json(&value.decode()).to_string());
    match value.type_name() {
        "string" => format!("the string {shown}"),
        kind => format!("{shown}, of type {kind}"),
    }
}

/// Adds a hint if the error comes from a type mismatch: without `--json`, `5` is a string.
pub(super) fn with_type_hint(mut report: Diagnostic, e: &Error, expected: Option<&Value>) -> Diagnostic {
    if let Error::WrongType(_) = e
        && report.cause.contains("string")
    {
        report.fix =
            "it was stored as a string; 'kvnode put KEY --json 5' writes a number, 'kvnode put KEY 5' a string"
                .to_owned();
    }
    if let (Error::Conflict { value: Some(stored), .. }, Some(expected)) = (e, expected)
        && stored.type_name() != expected.type_name()
    {
        report.cause =
            format!("it holds {}, and {} was expected", describe_value(stored), describe_value(expected));
        report.fix =
            "with --json, 5 is a number and \"5\" a string; without it, all values are strings".to_owned();
    }
    report
}

impl ClientOptions {
    /// A client for one command.
    pub(super) async fn connect(&self) -> Result<Client, Diagnostic> {
        self.client(self.endpoints()).routes_to_home(false).connect().await.map_err(diagnose)
    }
}

/// Read a key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode get greeting\n  kvnode get greeting -o json\n  \
    kvnode get greeting --stale --max-age 5m")]
pub(super) struct Get {
    /// The key
    key: String,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    #[command(flatten)]
    stale: StaleFlags,
}

/// Write a key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode put greeting hello\n  \
    kvnode put config --json '{\"limit\": 5}' --if-absent\n  kvnode put session/7 ann --ttl 30s")]
pub(super) struct Put {
    /// The key
    key: String,
    /// The value: a string, or JSON with --json; it may begin with a hyphen
    #[arg(allow_hyphen_values = true, required_unless_present = "file", conflicts_with = "file")]
    value: Option<String>,
    /// Read the value as JSON: numbers, lists and objects keep their types
    #[arg(long)]
    json: bool,
    /// Read the value from a file, as bytes; '-' is stdin
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Expire the key after this time, unless it is written again
    #[arg(long, value_name = "TIME", value_parser = super::time)]
    ttl: Option<Duration>,
    /// Only if the key does not exist
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Only if the key has this version
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
}

/// Delete a key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode del greeting\n  kvnode del greeting --if-version 3")]
pub(super) struct Del {
    /// The key
    key: String,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Only if the key has this version
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
}

/// Compare and swap: write a key if it has the expected value.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode cas state open closed\n  kvnode cas --json counter 4 5")]
pub(super) struct Cas {
    /// The key
    key: String,
    /// The expected value
    #[arg(allow_hyphen_values = true)]
    old: String,
    /// The new value
    #[arg(allow_hyphen_values = true)]
    new: String,
    /// Read both values as JSON
    #[arg(long)]
    json: bool,
}

/// Increment a number.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode incr counter\n  kvnode incr counter -5")]
pub(super) struct Incr {
    /// The key; a missing key counts as zero
    key: String,
    /// The amount to add: an integer of any size, or a double
    #[arg(default_value = "1", allow_hyphen_values = true)]
    by: String,
}

/// Parses a value argument.
fn value(text: &str, is_json: bool) -> Result<Value, Diagnostic> {
    if !is_json {
        return Ok(Value::string(text));
    }
    json_input::parse(text).map_err(|e| {
        Diagnostic::new(
            errors::VALUE_MALFORMED,
            "the value is not JSON",
            e,
            "quote it for the shell: '\"text\"', or drop --json",
        )
    })
}

/// Formats a value for plain output: strings and bytes verbatim, everything else as JSON.
fn plain(data: &Data) -> Vec<u8> {
    let mut out = match data {
        Data::Bytes(b) => return b.clone(),
        Data::String(s) => s.clone().into_bytes(),
        Data::Null | Data::Bool(_) | Data::Int(_) | Data::Double(_) | Data::List(_) | Data::Object(_) => {
            json::to_json(data).to_string().into_bytes()
        }
    };
    out.push(b'\n');
    out
}

pub(super) fn written(what: &str, key: &str, version: u64) -> Output {
    let json = json!({ "key": key, "version": version });
    let table = rows(&["KEY", "VERSION"], vec![vec![errors::key_text(key), version.to_string()]]);
    let mut output = Output::new("", json, table);
    output.notes.push(format!("{what}, version {version}"));
    output.has_changed = true;
    output
}

impl Get {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let kv = target.connect().await?;
        let read = match (&self.collection, self.stale.is_set()) {
            (Some(name), _) => collection::get(&kv, name, &self.key, self.stale).await,
            (None, true) => kv.get_stale(&self.key, self.stale.max_age).await,
            (None, false) => kv.get(&self.key).await.map(|value| Stale { value, age: None }),
        };
        let Stale { value: entry, age } = read.map_err(diagnose)?;
        let Some(entry) = entry else { return Err(self.stale.annotate_error(not_found(&self.key), age)) };
        let data = entry.value.decode();
        let kind = entry.value.type_name();
        let shown = json::to_json(&data);
        let json = json!({ "key": self.key, "version": entry.version, "type": kind, "value": shown });
        let row =
            vec![errors::key_text(&self.key), entry.version.to_string(), kind.to_owned(), shown.to_string()];
        let table = rows(&["KEY", "VERSION", "TYPE", "VALUE"], vec![row]);
        Ok(self.stale.annotate(Output { plain: plain(&data), ..Output::new("", json, table) }, age))
    }
}

impl Put {
    fn read(&self) -> Result<Value, Diagnostic> {
        let Some(path) = &self.file else {
            return value(self.value.as_deref().unwrap_or_default(), self.json);
        };
        if self.json {
            return value(&read_text(path)?, true).map_err(|e| Diagnostic {
                fix: "the file must hold one JSON value, with strings in ASCII double quotes; without --json it is stored as bytes"
                    .to_owned(),
                ..e
            });
        }
        Ok(Value::bytes(&read_file(path)?))
    }

    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let value = self.read()?;
        let condition = match (self.if_absent, self.if_version) {
            (true, _) => Condition::Absent,
            (false, Some(v)) => Condition::Version(v),
            (false, None) => Condition::Always,
        };
        let kv = target.connect().await?;
        let version = match (&self.collection, self.ttl) {
            (Some(name), ttl) => collection::put(&kv, name, (&self.key, &value), condition, ttl).await?,
            (None, Some(ttl)) => kv.put_for(&self.key, value, condition, ttl).await.map_err(diagnose)?,
            (None, None) => kv.put_if(&self.key, value, condition).await.map_err(diagnose)?,
        };
        Ok(written("written", &self.key, version))
    }
}

impl Del {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let condition = self.if_version.map_or(Condition::Always, Condition::Version);
        let kv = target.connect().await?;
        let done = match &self.collection {
            Some(name) => collection::delete(&kv, name, &self.key, condition).await?,
            None => kv.delete_if(&self.key, condition).await.map_err(diagnose)?,
        };
        if !done.existed {
            return Err(not_found(&self.key));
        }
        Ok(written("deleted", &self.key, done.version))
    }
}

impl Cas {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let (old, new) = (value(&self.old, self.json)?, value(&self.new, self.json)?);
        let kv = target.connect().await?;
        let first = match kv.test_and_set(&self.key, old.clone(), new.clone()).await {
            Ok(version) => return Ok(written("written", &self.key, version)),
            Err(e) => e,
        };
        // The write was not applied. `put --file` stores bytes, so retry with the strings as bytes.
        if let (Error::Conflict { detail, value, .. }, Some(old_bytes)) = (&first, text_as_bytes(&old))
            && detail.code == errors::VALUE_DIFFERS.code
            && value.as_ref().is_none_or(|stored| *stored == old_bytes)
        {
            let new = text_as_bytes(&new).unwrap_or(new);
            match kv.test_and_set(&self.key, old_bytes, new).await {
                Ok(version) => return Ok(written("written", &self.key, version)),
                Err(Error::Conflict { .. }) => {}
                Err(e) => return Err(diagnose(e)),
            }
        }
        Err(with_type_hint(diagnose(first.clone()), &first, Some(&old)))
    }
}

impl Incr {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let by = json::number(self.by.trim()).map_err(|e| {
            Diagnostic::new(
                errors::USAGE,
                "the amount is not a number",
                e,
                "give an integer or a double: kvnode incr KEY 5",
            )
        })?;
        let kv = target.connect().await?;
        let sum = kv.add_on_number(&self.key, Value::encode(&by)).await;
        let (version, sum) = sum.map_err(|e| with_type_hint(diagnose(e.clone()), &e, None))?;
        let sum = sum.map(|s| json::to_json(&s.decode()));
        let shown = sum.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        let json = json!({ "key": self.key, "version": version, "value": sum });
        let row = vec![errors::key_text(&self.key), version.to_string(), shown.clone()];
        Ok(Output {
            has_changed: true,
            ..Output::new(shown, json, rows(&["KEY", "VERSION", "VALUE"], vec![row]))
        })
    }
}
