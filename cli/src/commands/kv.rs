//! `get`, `put`, `del`, `cas`, `incr`.

mod collection;

use crate::client_error::{diagnose, not_found};
use crate::input::{self, read_file, read_text};
use crate::options::ClientOptions;
use crate::output::{Output, rows, written};
use crate::stale::StaleFlags;
use crate::value_types::{text_as_bytes, with_type_hint};
use clap::Args;
use client::{Condition, Data, Error, Stale, Value};
use errors::Diagnostic;
use formats::json;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Read a key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode get greeting\n  kvnode get greeting -o json\n  \
    kvnode get greeting --stale --max-age 5m")]
pub(crate) struct Get {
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
pub(crate) struct Put {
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
    #[arg(long, value_name = "TIME", value_parser = crate::options::duration)]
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
pub(crate) struct Del {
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
pub(crate) struct Cas {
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
pub(crate) struct Incr {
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
    input::parse_json(text).map_err(|e| {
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
