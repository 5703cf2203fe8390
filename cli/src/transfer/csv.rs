//! Writes the records of an export as rows of CSV, and reads records from an export or from any other table.
//! A *record* is a key with its value, TTL and collection.
//!
//! `row` splits text into cells, and `header` says what they mean. A row's type can carry *marks*, which
//! protect its cells from spreadsheets (`guard`). The quotes around the type of the header and of the last
//! row are unrelated to those: they show that an export is whole (`bounds`).

mod guard;
mod header;
mod misnamed;
mod row;

use super::bounds::{Bounds, Place, RING_FIELD};
use super::record::{ReadError, Record, from_base64, parse_expiry, ttl_from_ms};
use super::text::Text;
use super::value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Data, Value};
use errors::text::is_misdecoded;
use guard::{Guards, Marks};
use header::{COLUMNS, Header};
use row::{Cell, Row};
use std::io::Read;
use std::time::Duration;
use store::value::View;

/// A string that is longer is written as JSON, so that doubling its quotes cannot exceed the limit of a row.
const STRING_BYTES_MAX: usize = 24 << 20;
/// The last line of a table that was copied from Markdown. Its first line counts as a title.
const FENCE: &str = "```";

/// Whether text can be in a cell as it is. Editors change carriage returns, and terminals obey control
/// characters.
fn is_plain(text: &str) -> bool {
    !text.contains(|c: char| c.is_control() && c != '\n' && c != '\t')
}

/// The header. `first` says whether the next record begins the export, and whether the export names its ring.
pub(super) fn header_row(first: Place<'_>) -> String {
    let type_cell = if first.is_first { "\"type\"" } else { "type" };
    let ring = first.ring.map(|_| format!(",{RING_FIELD}")).unwrap_or_default();
    format!("key,value,{type_cell},ttl_ms,collection,key_base64,expires_at{ring}\n")
}

/// A record as a row. Only the first row names the ring, and only the last has its type in quotes.
pub(super) fn format(record: &Record, is_for_spreadsheet: bool, place: Place<'_>) -> String {
    let mut guards = Guards::new(is_for_spreadsheet);
    let (key, key_base64) = match str::from_utf8(&record.key) {
        Ok(key) if is_plain(key) => (guards.cell("key", key), String::new()),
        Ok(_) | Err(_) => (String::new(), guards.cell("key_base64", &STANDARD.encode(&record.key))),
    };
    let (value, type_name) = value_cell(&record.value, &mut guards);
    let ttl = record.ttl_ms().map(|ms| ms.to_string()).unwrap_or_default();
    let collection = record.collection.as_deref().map(|name| collection_cell(name, &mut guards));
    let (collection, type_cell) = (collection.unwrap_or_default(), guards.type_cell(type_name));
    let type_cell = if place.is_last { format!("\"{type_cell}\"") } else { type_cell };
    let ring =
        place.ring.map(|ring| format!(",{}", if place.is_first { ring } else { "" })).unwrap_or_default();
    let expires_at = record.expires_at().unwrap_or_default();
    format!("{key},{value},{type_cell},{ttl},{collection},{key_base64},{expires_at}{ring}\n")
}

/// A name with control characters is written as a JSON string, and so is one that could be mistaken for that.
fn collection_cell(name: &str, guards: &mut Guards) -> String {
    match is_plain(name) && !name.starts_with('"') {
        true => guards.cell("collection", name),
        false => guards.cell("collection", &serde_json::Value::from(name).to_string()),
    }
}

fn value_cell(value: &Value, guards: &mut Guards) -> (String, &'static str) {
    let mut text_cell = |text: &str| guards.cell("value", text);
    let cell = match value.view() {
        View::Null => String::new(),
        View::Bool(b) => b.to_string(),
        View::String(s) if is_plain(s) && s.len() <= STRING_BYTES_MAX => text_cell(s),
        View::String(_) => return (text_cell(&value::to_text(value)), "json"),
        View::Bytes(b) => text_cell(&STANDARD.encode(b)),
        View::Double(d) if !d.is_finite() => text_cell(&d.to_string()),
        View::Int(_) | View::Double(_) | View::List(_) | View::Object(_) => {
            guards.json_cell(value::to_text(value))
        }
    };
    (cell, value.type_name())
}

/// The record in the cells of [`COLUMNS`], where `None` is a missing cell. `is_export` says that the file has
/// all columns of an export, so that the apostrophes which protect its cells are removed.
fn record(line: u64, cells: [Option<&Cell>; COLUMNS.len()], is_export: bool) -> Result<Record, ReadError> {
    let invalid = |cause: String| ReadError::new(line, cause, "correct that cell");
    let [key, value, type_cell, ttl_ms, collection, key_base64, expires_at] =
        cells.map(|cell| cell.map_or("", |cell| cell.text.as_str()));
    let type_cell = type_cell.trim().to_ascii_lowercase();
    let (type_name, marks) = type_cell.split_once(guard::SEPARATOR).unwrap_or((&type_cell, ""));
    let marks = Marks(marks);
    if let Some(mark) = marks.unknown(&["key", "value", "collection", "key_base64"]) {
        return Err(invalid(format!("the type has the unknown mark \"{}\"", errors::abbreviate(mark))));
    }
    let text = |column, cell| {
        let fix = "take the cell from the original export; if it is right as it is, remove that mark from the row's type";
        marks.text(column, cell, is_export).map_err(|cause| ReadError::new(line, cause, fix))
    };
    // The empty key is written as `""`. An empty cell without quotes is a missing key.
    let has_key = !key.is_empty() || cells[0].is_some_and(|cell| cell.is_quoted);
    let key = match (&*text("key", key)?, text("key_base64", key_base64)?.trim()) {
        ("", "") if !has_key => Err("the key is empty".to_owned()),
        (key, "") => Ok(key.into()),
        ("", key) => from_base64("key_base64", key),
        _ => Err("the row has both a key and a key_base64".to_owned()),
    };
    let collection = match &*text("collection", collection)? {
        name if name.starts_with('"') => serde_json::from_str(name).unwrap_or_else(|_| name.to_owned()),
        name => name.to_owned(),
    };
    Ok(Record {
        collection: Some(collection).filter(|name| !name.is_empty()),
        key: key.map_err(invalid)?,
        value: parse_value(&text("value", value)?, type_name).map_err(invalid)?,
        ttl: parse_ttl(ttl_ms.trim()).map_err(invalid)?,
        expires_at_ms: Some(expires_at.trim())
            .filter(|time| !time.is_empty())
            .map(parse_expiry)
            .transpose()
            .map_err(invalid)?,
        flags: None,
    })
}

/// Refuses a row of an export that another program has opened in the wrong encoding and saved. A row whose
/// cells are still quoted as the export wrote them was not saved again, and is accepted.
fn check_encoding(line: u64, cells: [Option<&Cell>; COLUMNS.len()]) -> Result<(), ReadError> {
    let [key, _, is_type_quoted, _, _, key_base64, _] =
        cells.map(|cell| cell.is_some_and(|cell| cell.is_quoted));
    let is_as_exported = (key || key_base64) && !is_type_quoted;
    let Some(cell) = cells.into_iter().flatten().find(|c| !is_as_exported && is_misdecoded(&c.text)) else {
        return Ok(());
    };
    let cause =
        format!("\"{}\" looks like UTF-8 that was opened as Windows-1252", errors::abbreviate(&cell.text));
    Err(ReadError::new(
        line,
        cause,
        "open the export as UTF-8; if the text is right, import it as JSON Lines",
    ))
}

fn parse_ttl(ms: &str) -> Result<Option<Duration>, String> {
    if ms.is_empty() {
        return Ok(None);
    }
    ttl_from_ms(integer_text(ms).parse().map_err(|_| not_a("ttl_ms", ms, "whole number"))?).map(Some)
}

fn not_a(what: &str, text: &str, expected: &str) -> String {
    format!("{what} \"{}\" is not a {expected}", errors::abbreviate(text))
}

/// Data frames write the integers of a column that has empty cells as `5.0`.
fn integer_text(text: &str) -> &str {
    text.strip_suffix(".0").unwrap_or(text)
}

/// Replaces a decimal comma, unless it could separate thousands.
fn with_decimal_point(text: &str) -> String {
    let Some((whole, fraction)) = text.split_once(',') else { return text.to_owned() };
    let whole = whole.trim_start_matches(['-', '+']);
    let may_be_thousands = (1..=3).contains(&whole.len())
        && whole != "0"
        && fraction.bytes().take_while(u8::is_ascii_digit).count() == 3;
    if may_be_thousands { text.to_owned() } else { text.replacen(',', ".", 1) }
}

fn parse_value(cell: &str, type_name: &str) -> Result<Value, String> {
    let text = cell.trim();
    let json = || value::parse_json(text).map_err(|e| format!("the value is not valid JSON: {}", e.cause));
    match type_name {
        "" | "string" => Ok(Value::string(cell)),
        "bytes" => Ok(Value::bytes(&from_base64("the value", text)?)),
        "null" if text.is_empty() || text.eq_ignore_ascii_case("null") => Ok(Value::encode(&Data::Null)),
        "null" => Err(not_a("the value", text, "null")),
        "bool" => match text.to_ascii_lowercase().parse() {
            Ok(b) => Ok(Value::encode(&Data::Bool(b))),
            Err(_) => Err(not_a("the value", text, "bool: true or false")),
        },
        // A huge integer is written as an object, such as `{"$hex": …}`, and is parsed as JSON below.
        "integer" if !text.starts_with('{') => match formats::json::number(integer_text(text)) {
            Ok(data @ Data::Int(_)) => Ok(Value::encode(&data)),
            Ok(_) | Err(_) => Err(not_a("the value", text, "whole number such as -1234")),
        },
        "double" => value::double(&with_decimal_point(text))
            .ok_or_else(|| not_a("the value", text, "number such as -1234.5")),
        "integer" | "list" | "object" => value::from_typed_json(json()?, type_name),
        "json" => value::from_json(json()?),
        _ => Err(not_a(
            "the type",
            type_name,
            "string, integer, double, bool, null, bytes, list, object or json",
        )),
    }
}

pub(super) struct Parser {
    /// `None` for a file without any text.
    header: Option<Header>,
}

impl Parser {
    /// Skips to the header and reads it.
    pub(super) fn new(text: &mut Text<impl Read>, bounds: &mut Bounds) -> Result<Parser, ReadError> {
        let header = Header::find(text)?;
        bounds.starts += u64::from(header.as_ref().is_some_and(Header::starts_export));
        Ok(Parser { header })
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.header.as_ref().map(Header::warnings).unwrap_or_default()
    }

    /// The next record with its line number, or `None` at the end. Notes the ends of exports in `bounds`.
    pub(super) fn read(
        &self,
        text: &mut Text<impl Read>,
        bounds: &mut Bounds,
    ) -> Result<Option<(u64, Record)>, ReadError> {
        let Some(header) = &self.header else { return Ok(None) };
        while let Some((line, cells)) = Row::new(header.dialect).read(text)? {
            let is_fence = matches!(cells.as_slice(), [cell] if !cell.is_quoted && cell.text.trim() == FENCE);
            let is_record = !is_fence && header.is_record(line, &cells)?;
            // This is true for a row whose quoted type still shows that it ends or begins an export.
            let is_marked = header.observe(&cells, is_record, bounds);
            if is_record {
                let cells = header.select(&cells);
                if header.is_export() && !is_marked {
                    check_encoding(line, cells)?;
                }
                return Ok(Some((line, record(line, cells, header.is_export())?)));
            }
        }
        Ok(None)
    }
}
