//! `get`, `put`, `del`, `cas`, `incr`.

mod prefix;
mod undo_limits;

use crate::client_error::diagnose;
use crate::input::usage;
use crate::input::{self, decode_text, read_file};
use crate::keys::selection::Selection;
use crate::keys::show::{time_text, ttl_text, with_ttl};
use crate::keys::{hint, listing};
use crate::options::ClientOptions;
use crate::output::{Format, Output, is_piped, print, rows, written};
use crate::stale::StaleFlags;
use crate::value_types::{text_as_bytes, with_type_hint};
use clap::Args;
use client::{Condition, Data, Entry, Error, Keys, Operation, Stale, Ttl, Value};
use errors::{Diagnostic, Exit};
use formats::json;
use serde_json::json;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Read a key.
#[derive(Debug, Args)]
#[command(after_help = "A remaining TTL is shown on a terminal, and with -o json or -o table.\n\n\
    Examples:\n  kvnode get greeting\n  kvnode get greeting -o json\n  kvnode get --prefix user/\n  \
    kvnode get greeting --stale --max-age 5m")]
pub(crate) struct Get {
    /// The key
    #[arg(required_unless_present = "prefix")]
    key: Option<String>,
    /// Read all keys that start with KEY, one on each line
    #[arg(long)]
    prefix: bool,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    #[command(flatten)]
    stale: StaleFlags,
}

/// Write a key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode put greeting hello\n  \
    kvnode put config --json '{\"limit\": 5}' --if-absent\n  kvnode put session/7 ann --ttl 30s\n  \
    gzip -c report.txt | kvnode put report")]
pub(crate) struct Put {
    /// The key
    key: String,
    /// The value: a string, or JSON with --json; it may begin with a hyphen
    /// [default: the bytes from a pipe]
    #[arg(allow_hyphen_values = true, conflicts_with = "file")]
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
    /// Leave the key's time of expiry as it is
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
    /// Only if the key does not exist
    #[arg(long, conflicts_with = "if_version")]
    if_absent: bool,
    /// Only if the key has this version
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
}

/// Delete a key.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode del greeting\n  kvnode del greeting --if-version 3\n  \
    kvnode del --prefix mail/ --collection jobs")]
pub(crate) struct Del {
    /// The key
    #[arg(required_unless_present = "prefix")]
    key: Option<String>,
    /// Delete all keys that start with KEY; on a terminal, it asks first
    #[arg(long, conflicts_with = "if_version")]
    prefix: bool,
    /// With --prefix, do not ask; a script needs this for the prefix ''
    #[arg(long)]
    yes: bool,
    /// With --prefix, count the keys and say whether 'kvnode undo' could bring them back, but delete nothing
    #[arg(long, requires = "prefix")]
    dry_run: bool,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Only if the key has this version
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
}

/// Compare and swap: write a key if it has the expected value.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode cas state open closed\n  kvnode cas --json counter 4 5\n  \
    kvnode cas mail/1 queued sent --collection jobs")]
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
    /// Keep the time of expiry, which is the default
    #[arg(long)]
    keep_ttl: bool,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
}

/// Increment a number.
#[derive(Debug, Args)]
#[command(after_help = "The key keeps its time of expiry.\n\n\
    Examples:\n  kvnode incr counter\n  kvnode incr counter -5\n  kvnode incr hits/ann --ttl 1m\n  \
    kvnode incr sent --collection jobs")]
pub(crate) struct Incr {
    /// The key; a missing key counts as zero
    key: String,
    /// The amount to add: an integer of any size, or a double
    #[arg(default_value = "1", allow_hyphen_values = true)]
    by: String,
    /// Give the key this TTL if it has none. An existing TTL keeps running
    #[arg(long, value_name = "TIME", value_parser = crate::options::duration)]
    ttl: Option<Duration>,
    /// Keep the time of expiry, which is the default
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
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

/// The argument of `get` or `del`, which clap requires unless `--prefix` is given.
fn key_argument(key: Option<&str>) -> Result<&str, Diagnostic> {
    key.ok_or_else(|| {
        let fix = "add the prefix as an argument, as in '--prefix user/'; the prefix '' stands for all keys";
        usage("the prefix is missing", "--prefix was given without one", fix)
    })
}

impl Get {
    /// Reads the key, and its TTL only if that is shown.
    async fn read(
        &self,
        keys: &Keys,
        key: &str,
        shows_ttl: bool,
    ) -> Result<Stale<Option<(Entry, Ttl)>>, Error> {
        Ok(if shows_ttl {
            let read = self.stale.describe(keys, key).await?;
            read.map(|found| found.map(|d| (Entry { value: d.value, version: d.version }, d.ttl)))
        } else {
            self.stale.get(keys, key).await?.map(|found| found.map(|entry| (entry, Ttl::Unknown)))
        })
    }

    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        let (key, collection) = (key_argument(self.key.as_deref())?, self.collection.as_deref());
        let kv = target.connect().await?;
        if self.prefix {
            let selection =
                Selection { has_values: true, stale: self.stale, ..Selection::of(collection, key) };
            return listing::print(&kv, selection, format).await;
        }
        // The TTL is a note on stderr, which a script may capture together with the value.
        let shows_ttl = format != Format::Plain || !is_piped();
        let Stale { value: found, age } =
            self.read(&kv.keys(collection), key, shows_ttl).await.map_err(diagnose)?;
        let Some((entry, ttl)) = found else {
            return Err(self
                .stale
                .annotate_error(hint::missing_key(&kv, collection, key, self.stale).await, age));
        };
        let data = entry.value.decode();
        let kind = entry.value.type_name();
        let shown = json::to_json(&data);
        let json = json!({ "key": key, "version": entry.version, "type": kind, "value": shown });
        let row = vec![
            errors::key_text(key),
            entry.version.to_string(),
            kind.to_owned(),
            shown.to_string(),
            ttl_text(ttl),
        ];
        let table = rows(&["KEY", "VERSION", "TYPE", "VALUE", "TTL"], vec![row]);
        let mut output = Output { plain: plain(&data), ..Output::new("", with_ttl(json, ttl), table) };
        if let (Format::Plain, Ttl::Remaining(time)) = (format, ttl) {
            let bound = if self.stale.is_set() { "at most " } else { "" };
            output.notes.push(format!("expires in {bound}{}", time_text(time)));
            // The note must not continue the line of a value of bytes.
            output.plain.extend((!output.plain.ends_with(b"\n")).then_some(b'\n'));
        }
        print(&self.stale.annotate(output, age), format)
    }
}

/// The error for a `put` without a value.
fn no_value(cause: &str) -> Diagnostic {
    let fix = "pass the value after the key, or pipe it in; '' is the empty value. If the value looks like a flag, \
               put all flags first and '--' before it";
    usage("the value is missing; nothing was written", cause, fix)
}

impl Put {
    fn read(&self) -> Result<Value, Diagnostic> {
        let path = match (&self.value, &self.file) {
            (Some(text), _) => return value(text, self.json),
            (None, Some(path)) => path,
            (None, None) if io::stdin().is_terminal() => return Err(no_value("only a key was given")),
            (None, None) => Path::new("-"),
        };
        let bytes = read_file(path)?;
        // An unset variable, or a failed command in a pipe, must not erase the key's value.
        if bytes.is_empty() && self.file.is_none() {
            return Err(no_value("only a key was given, and standard input is empty"));
        }
        if !self.json {
            return Ok(Value::bytes(&bytes));
        }
        value(&decode_text(path, &bytes)?, true).map_err(|e| Diagnostic {
            fix: "the file must hold one JSON value, with strings in ASCII double quotes; without --json it is stored as bytes"
                .to_owned(),
            ..e
        })
    }

    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let value = self.read()?;
        let condition = match (self.if_absent, self.if_version) {
            (true, _) => Condition::Absent,
            (false, Some(v)) => Condition::Version(v),
            (false, None) => Condition::Always,
        };
        let keys = target.connect().await?.keys(self.collection.as_deref());
        let version = match self.keep_ttl {
            true => keys.put_keeping_ttl(&self.key, value, condition).await.map_err(diagnose)?,
            false => keys.put(&self.key, value, condition, self.ttl).await.map_err(diagnose)?,
        };
        let mut output = written("written", &self.key, version);
        // In a shell loop that reads lines, an unset variable for the value makes `put` take the loop's
        // input.
        if self.value.is_none() && self.file.is_none() {
            output.notes.push("the value was read from standard input".to_owned());
        }
        Ok(output)
    }
}

impl Del {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let (key, collection) = (key_argument(self.key.as_deref())?, self.collection.as_deref());
        if self.prefix && self.dry_run {
            return prefix::dry_run(target, collection, key).await;
        } else if self.prefix {
            return prefix::delete(target, collection, key, self.yes, format).await;
        }
        let condition = self.if_version.map_or(Condition::Always, Condition::Version);
        let kv = target.connect().await?;
        let done = kv.keys(collection).delete(key, condition).await.map_err(diagnose)?;
        if !done.existed {
            return Err(hint::missing_key(&kv, collection, key, StaleFlags::default()).await);
        }
        Ok(written("deleted", key, done.version))
    }
}

impl Cas {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let (old, new) = (value(&self.old, self.json)?, value(&self.new, self.json)?);
        let kv = target.connect().await?;
        match self.swap(&kv.keys(self.collection.as_deref()), old, new).await {
            Ok(version) => Ok(written("written", &self.key, version)),
            Err(missing) if missing.code == errors::KEY_NOT_FOUND => {
                let hinted =
                    hint::missing_key(&kv, self.collection.as_deref(), &self.key, StaleFlags::default())
                        .await;
                Err(Diagnostic { cause: hinted.cause, fix: hinted.fix, ..missing })
            }
            Err(e) => Err(e),
        }
    }

    async fn attempt(&self, keys: &Keys, old: Value, new: Value) -> Result<u64, Error> {
        match self.keep_ttl {
            true => Ok(keys.write_keeping_ttl(Operation::test_and_set(&self.key, &old, &new)).await?.version),
            false => keys.test_and_set(&self.key, old, new).await,
        }
    }

    async fn swap(&self, keys: &Keys, old: Value, new: Value) -> Result<u64, Diagnostic> {
        let first = match self.attempt(keys, old.clone(), new.clone()).await {
            Ok(version) => return Ok(version),
            Err(e) => e,
        };
        // `put --file` stores bytes, which differ from a string with the same text. So the swap is tried
        // again with the strings as bytes, if the stored value is those bytes, or is too large to be in the
        // error (`None`).
        if let (Error::Conflict { detail, value, .. }, Some(old_bytes)) = (&first, text_as_bytes(&old))
            && detail.code == errors::VALUE_DIFFERS.code
            && value.as_ref().is_none_or(|stored| *stored == old_bytes)
        {
            let new = text_as_bytes(&new).unwrap_or(new);
            match self.attempt(keys, old_bytes, new).await {
                Ok(version) => return Ok(version),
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
            usage("the amount is not a number", e, "give an integer or a double: kvnode incr KEY 5")
        })?;
        let keys = target.connect().await?.keys(self.collection.as_deref());
        let by = Value::encode(&by);
        let sum = match self.keep_ttl {
            true => keys
                .write_keeping_ttl(Operation::add_on_number(&self.key, &by))
                .await
                .map(|done| (done.version, done.value)),
            false => keys.add_on_number(&self.key, by, self.ttl).await,
        };
        let (version, sum) = sum.map_err(|e| with_type_hint(diagnose(e.clone()), &e, None))?;
        // The addition was applied, even if the node no longer has the sum.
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
