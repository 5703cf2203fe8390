//! Records as JSON objects: JSON Lines, and the arrays of `consul kv export` and of Consul's
//! `/v1/kv?recurse`.
//!
//! The input is cut into objects by matching brackets, so an object may span lines, and an array may be of
//! any length.

use super::bounds::{Bounds, Place};
use super::record::{
    FileFormat, RECORD_BYTES_MAX, ReadError, Record, from_base64, parse_expiry, ttl_from_ms,
};
use super::text::Text;
use super::value::{self, DEPTH_MAX, JsonError};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::Value;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

const FIX: &str = r#"correct the record; the shortest one is {"key": "greeting", "value": "hello"}"#;
pub(super) const BEFORE_JSON_FIX: &str = "remove everything but the records";

/// The starts of the lines between records that are skipped.
const COMMENTS: [&str; 2] = ["#", "//"];
/// The most members that warnings name.
const IGNORED_MAX: usize = 10;

/// A line of JSON Lines.
pub(super) fn format(record: &Record, place: Place<'_>) -> String {
    let key = match str::from_utf8(&record.key) {
        Ok(key) => format!("\"key\":{}", Json::from(key)),
        Err(_) => format!("\"key_base64\":\"{}\"", STANDARD.encode(&record.key)),
    };
    let collection = record.collection.as_deref().map(|name| format!("\"collection\":{},", Json::from(name)));
    let ttl = record.ttl_ms().map(|ms| format!(",\"ttl_ms\":{ms}"));
    let expiry = record.expires_at().map(|time| format!(",\"expires_at\":\"{time}\""));
    format!(
        "{{{}{key},\"type\":\"{}\",\"value\":{}{}{}{}}}\n",
        collection.unwrap_or_default(),
        record.value.type_name(),
        value::to_text(&record.value),
        ttl.unwrap_or_default(),
        expiry.unwrap_or_default(),
        place.json_tail()
    )
}

/// Whether a file starts with an object or an array of objects, and not with a title such as `[draft]`.
pub(super) fn starts_like_json(text: &str) -> bool {
    let text = text.trim_start();
    let is_array = |rest: &str| rest.trim_start().chars().next().is_none_or(|c| "{[]".contains(c));
    text.starts_with('{') || text.strip_prefix('[').is_some_and(is_array)
}

/// The text after its first lines, as far as they are comments.
pub(super) fn without_comments(mut text: &str) -> &str {
    while COMMENTS.iter().any(|start| text.trim_start().starts_with(start)) {
        text = text.trim_start().split_once(['\n', '\r']).map_or("", |(_, rest)| rest);
    }
    text
}

/// Whether text starts like the output of `etcdctl get -w json`.
fn starts_like_etcd(text: &str) -> bool {
    text.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with("\"header\""))
}

/// The members of a record in either format.
#[derive(Default, Deserialize)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "present")]
    value: Option<Json>,
    #[serde(rename = "type")]
    type_name: Option<String>,
    #[serde(default, deserialize_with = "ttl_ms")]
    ttl_ms: Option<u64>,
    expires_at: Option<Json>,
    collection: Option<String>,
    /// `kvnode get -o json` has it.
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
    exported_from: Option<String>,
    /// Only Consul has these.
    #[serde(default, deserialize_with = "flags")]
    flags: Option<u64>,
    namespace: Option<String>,
    partition: Option<String>,
    #[serde(flatten)]
    unknown: BTreeMap<String, IgnoredAny>,
}

/// An element of the response of Consul's HTTP API. Its indexes and session are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulPair {
    key: String,
    flags: u64,
    value: Json,
    namespace: Option<String>,
    partition: Option<String>,
    /// Required, as a sign that Consul wrote the object.
    #[serde(rename = "ModifyIndex")]
    _modify_index: u64,
}

/// Tells a null from a missing member.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Json>, D::Error> {
    Json::deserialize(from).map(Some)
}

fn flags<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    whole_number("flags", from)
}

fn ttl_ms<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    whole_number("ttl_ms", from)
}

/// A string without its quotes, or any other value as JSON.
fn bare_text(json: &Json) -> String {
    json.as_str().map_or_else(|| json.to_string(), str::to_owned)
}

/// Some tools write a whole number as a string, or as `0.0`.
fn whole_number<'de, D: Deserializer<'de>>(name: &str, from: D) -> Result<Option<u64>, D::Error> {
    let parse = |json: Json| {
        let text = bare_text(&json);
        text.strip_suffix(".0").unwrap_or(&text).parse().map_err(|_| {
            let text = errors::abbreviate(&text);
            serde::de::Error::custom(format!("\"{name}\" is {text}, not a whole number from 0"))
        })
    };
    Option::<Json>::deserialize(from)?.map(parse).transpose()
}

/// Names a member that is not the string that it has to be. The parser's own error has only the position.
fn wrong_type(object: &str) -> Option<JsonError> {
    const STRINGS: [&str; 7] =
        ["key", "key_base64", "type", "collection", "exported_from", "namespace", "partition"];
    let members: BTreeMap<String, Json> = value::parse_json(object).ok()?;
    let is_wrong = |(_, json): &(&String, &Json)| !json.is_string() && !json.is_null();
    let (name, json) = STRINGS.iter().filter_map(|name| members.get_key_value(*name)).find(is_wrong)?;
    let cause = format!("\"{name}\" is {}, not a string", errors::abbreviate(&json.to_string()));
    Some(JsonError { lines_before: 0, cause })
}

/// Where the parser is between two objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    TopLevel,
    BeforeElement,
    AfterElement,
}

pub(super) struct Parser {
    format: Option<FileFormat>,
    position: Position,
    /// Whether the last record of the current array was Consul's.
    was_consul: Option<bool>,
    /// The admin partition and namespace of the first record of Consul, which all others must share.
    scope: Option<String>,
    /// The first members that are not imported.
    ignored: BTreeSet<String>,
}

impl Parser {
    pub(super) fn new(format: Option<FileFormat>) -> Parser {
        Parser {
            format,
            position: Position::TopLevel,
            was_consul: None,
            scope: None,
            ignored: BTreeSet::new(),
        }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.ignored.iter().map(|name| format!("the member \"{name}\" is not imported")).collect()
    }

    /// The next record with the number of its first line, or `None` at the end of the input. `bounds`
    /// collects the marks of an export's start and end, which show whether the file was cut short.
    pub(super) fn read(
        &mut self,
        text: &mut Text<impl Read>,
        bounds: &mut Bounds,
    ) -> Result<Option<(u64, Record)>, ReadError> {
        if !self.skip_to_object(text)? {
            return Ok(None);
        }
        let line = text.line();
        if starts_like_etcd(text.peek()?) {
            let cause = "this is the output of 'etcdctl get -w json', which lacks the TTLs of leases and may lack keys or values";
            let fix = "copy the keys from the running etcd: kvnode copy --from etcd://HOST:2379 --to HOST";
            return Err(ReadError::new(line, cause, fix));
        }
        let object = take_object(text)?;
        let fields =
            Fields::parse(&object).map_err(|e| ReadError::new(line + e.lines_before, e.cause, FIX))?;
        bounds.observe_json(&object);
        bounds.observe_ring(fields.exported_from.as_deref());
        let room = IGNORED_MAX - self.ignored.len();
        self.ignored.extend(fields.unknown.keys().take(room).map(|name| errors::abbreviate(name)));
        let is_consul = self.is_consul(line, &fields)?;
        self.was_consul = Some(is_consul);
        if is_consul {
            self.check_scope(line, &fields)?;
        }
        fields.into_record(is_consul).map(|r| Some((line, r))).map_err(|e| ReadError::new(line, e, FIX))
    }

    /// Whether a record is Consul's, whose value is base64. Without `--format`, `flags` shows that. An
    /// element of an array that could be of either kind is refused.
    fn is_consul(&self, line: u64, fields: &Fields) -> Result<bool, ReadError> {
        match (self.format, self.was_consul) {
            (Some(format), _) => Ok(format == FileFormat::Consul),
            _ if fields.flags.is_some() => Ok(true),
            _ if self.position == Position::TopLevel || fields.type_name.is_some() => Ok(false),
            // This is an element of an array without `flags` and `type`. It is not Consul's if the element
            // before was not, or if it is the first and does not fit Consul's form.
            (None, Some(false)) => Ok(false),
            (None, None) if !fields.may_be_consul() => Ok(false),
            (None, _) => {
                let cause = "a record in an array has neither Consul's \"flags\" nor a \"type\", so its value may or may not be base64";
                let fix = "pass --format consul if the values are base64, and --format jsonl if not";
                Err(ReadError::new(line, cause, fix))
            }
        }
    }

    /// Refuses to merge the keys of several namespaces.
    fn check_scope(&mut self, line: u64, fields: &Fields) -> Result<(), ReadError> {
        let scope = [&fields.partition, &fields.namespace]
            .map(|name| name.as_deref().filter(|name| !name.is_empty()).unwrap_or("default"))
            .join("/");
        let first = self.scope.get_or_insert_with(|| scope.clone());
        if *first == scope {
            return Ok(());
        }
        let (scope, first) = (errors::abbreviate(&scope), errors::abbreviate(first));
        let cause = format!("the key is in Consul's namespace {scope}, but earlier keys are in {first}");
        Err(ReadError::new(
            line,
            cause,
            "export each namespace on its own, and import each with another --collection",
        ))
    }

    /// Returns false at the end of the input.
    fn skip_to_object(&mut self, text: &mut Text<impl Read>) -> Result<bool, ReadError> {
        loop {
            let Some(next) = text.peek()?.chars().next() else {
                if self.position == Position::TopLevel {
                    return Ok(false);
                }
                let cause = "the file ends inside an array";
                return Err(ReadError::new(text.line(), cause, "the file is truncated; export it again"));
            };
            self.position = match (self.position, next) {
                // Files that were concatenated have a byte order mark in the middle.
                (position, ' ' | '\t' | '\r' | '\n' | '\u{feff}') => position,
                (Position::TopLevel, '{') => return Ok(true),
                (Position::BeforeElement, '{') => {
                    self.position = Position::AfterElement;
                    return Ok(true);
                }
                (Position::TopLevel, '[') => {
                    self.was_consul = None;
                    Position::BeforeElement
                }
                (Position::AfterElement, ',') => Position::BeforeElement,
                (Position::BeforeElement | Position::AfterElement, ']') => Position::TopLevel,
                (_, '#' | '/' | '`') => {
                    let (line, mut comment) = (text.line(), String::new());
                    text.append_line(&mut comment, line)?;
                    if COMMENTS.iter().any(|start| comment.starts_with(start)) {
                        continue;
                    }
                    let cause = "this is no record, and only a comment that starts with # or // is skipped";
                    return Err(ReadError::new(line, cause, BEFORE_JSON_FIX));
                }
                (position, _) => {
                    let expected = if position == Position::AfterElement { "',' or ']'" } else { "'{'" };
                    return Err(ReadError::new(
                        text.line(),
                        format!("expected {expected}, found {next:?}"),
                        FIX,
                    ));
                }
            };
            text.consume(next.len_utf8());
        }
    }
}

/// The text up to the bracket that closes the next one. It ends early where it cannot be JSON, and the JSON
/// parser says why.
fn take_object(text: &mut Text<impl Read>) -> Result<String, ReadError> {
    let line = text.line();
    let mut object = String::new();
    let (mut depth, mut is_in_string, mut is_escaped, mut previous) = (0, false, false, b',');
    loop {
        let rest = text.peek()?;
        let end = rest.bytes().position(|byte| {
            if is_in_string {
                is_in_string = is_escaped || byte != b'"';
                is_escaped = !is_escaped && byte == b'\\';
                // A string cannot span lines, so the object ends here, and the JSON parser reports it.
                return byte == b'\n';
            }
            // A record that lacks its closing bracket ends where the next one starts.
            let is_misplaced = byte == b'{' && !b",:[".contains(&previous);
            match byte {
                b' ' | b'\t' | b'\r' | b'\n' => return false,
                b'"' => is_in_string = true,
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            previous = byte;
            depth == 0 || depth > DEPTH_MAX || is_misplaced
        });
        let bytes = end.map_or(rest.len(), |at| at + 1);
        if object.len() + bytes > RECORD_BYTES_MAX {
            return Err(ReadError::too_long(line));
        }
        if depth > DEPTH_MAX {
            return Err(ReadError::new(line, value::too_deep(), "store the value as a string"));
        }
        object.push_str(&rest[..bytes]);
        text.consume(bytes);
        if end.is_some() || bytes == 0 {
            // The object has ended early at a misplaced `{`. `bytes` is 0 only at the end of the input.
            if depth > 0 && !is_in_string && bytes > 0 {
                return Err(ReadError::new(line, "the record that starts here lacks a '}' or a ','", FIX));
            }
            // The JSON parser would report a line end in a string on the following line.
            object.truncate(object.trim_end().len());
            return Ok(object);
        }
    }
}

impl Fields {
    /// Parses a record, or failing that an element of Consul's HTTP response, whose members are in Pascal
    /// case. If both fail, the error is about the first form.
    fn parse(object: &str) -> Result<Fields, JsonError> {
        value::parse_json(object).and_then(Fields::without_misspellings).or_else(|e| {
            let ConsulPair { key, flags, value, namespace, partition, .. } =
                value::parse_json(object).map_err(|_| wrong_type(object).unwrap_or(e))?;
            let (key, value, flags) = (Some(key), Some(value), Some(flags));
            Ok(Fields { key, value, flags, namespace, partition, ..Fields::default() })
        })
    }

    /// Ignoring a member such as `ttl` or `Collection` would import something else than was meant.
    fn without_misspellings(self) -> Result<Fields, JsonError> {
        const NAMES: [&str; 8] =
            ["key", "key_base64", "value", "type", "ttl_ms", "expires_at", "collection", "flags"];
        let letters = |name: &str| name.to_lowercase().replace(['_', '-', ' '], "");
        let meant = |name: &String| {
            let given = letters(name);
            NAMES.into_iter().find(|known| {
                given.len() >= 3
                    && (letters(known).starts_with(&given) || given.starts_with("ttl") && *known == "ttl_ms")
            })
        };
        let Some((name, known)) = self.unknown.keys().find_map(|name| Some((name, meant(name)?))) else {
            return Ok(self);
        };
        let cause = format!("unknown field `{}`; did you mean `{known}`?", errors::abbreviate(name));
        Err(JsonError { lines_before: 0, cause })
    }

    /// Whether it could be a record of Consul that lacks its flags.
    fn may_be_consul(&self) -> bool {
        let is_base64 =
            |json: &Json| json.is_null() || json.as_str().is_some_and(|s| from_base64("", s).is_ok());
        let expires = self.ttl_ms.is_some() || self.expires_at.is_some();
        self.value.as_ref().is_some_and(is_base64) && !expires && self.collection.is_none()
    }

    fn into_record(self, is_consul: bool) -> Result<Record, String> {
        let key = match (self.key, self.key_base64) {
            (Some(key), None) => key.into_bytes(),
            (None, Some(key)) => from_base64("key_base64", &key)?,
            (None, None) => return Err("the record has no \"key\"".to_owned()),
            (Some(_), Some(_)) => return Err("the record has both \"key\" and \"key_base64\"".to_owned()),
        };
        let value = match (self.value.ok_or("the record has no \"value\"")?, self.type_name) {
            (Json::String(text), None) if is_consul => {
                let bytes = from_base64("the value", &text)?;
                str::from_utf8(&bytes).map_or_else(|_| Value::bytes(&bytes), Value::string)
            }
            (Json::Null, None) if is_consul => Value::string(""),
            _ if is_consul => return Err("a record of Consul has a value in base64, and no type".to_owned()),
            _ if self.flags.is_some() => return Err("only --format consul has \"flags\"".to_owned()),
            _ if self.namespace.is_some() || self.partition.is_some() => {
                return Err("only --format consul has \"namespace\" and \"partition\"".to_owned());
            }
            (json, Some(type_name)) => value::from_typed_json(json, &type_name.to_ascii_lowercase())?,
            (json, None) => value::from_json(json)?,
        };
        let collection = self.collection.filter(|name| !name.is_empty());
        let flags = is_consul.then(|| self.flags.unwrap_or(0));
        let ttl = self.ttl_ms.map(ttl_from_ms).transpose()?;
        let expires_at_ms = self.expires_at.map(|json| parse_expiry(&bare_text(&json))).transpose()?;
        Ok(Record { collection, key, value, ttl, expires_at_ms, flags })
    }
}
