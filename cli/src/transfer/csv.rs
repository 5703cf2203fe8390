//! Records as rows of CSV.
//!
//! Invariant: a spreadsheet takes no written cell for a formula. Such a cell gets a leading apostrophe, which reading removes.

mod row;

use super::record::{ReadError, Record, from_base64, ttl_from_ms};
use super::text::Text;
use super::value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Data, Value};
use row::{Cell, Dialect, Row};
use std::io::Read;
use store::value::View;

pub(super) const HEADER: &str = "key,value,type,ttl_ms,collection,key_base64\n";
const COLUMNS: [&str; 6] = ["key", "value", "type", "ttl_ms", "collection", "key_base64"];
const KEY: usize = 0;
const VALUE: usize = 1;
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// How many non-empty lines may precede the header.
const TITLE_LINES_MAX: usize = 100;
/// A string that is longer is written as JSON, so that doubling its quotes cannot exceed the limit of a row.
const STRING_BYTES_MAX: usize = 24 << 20;
/// How many ignored columns a warning names.
const NAMED_COLUMNS_MAX: usize = 10;

/// Whether a spreadsheet may evaluate a cell. Apostrophes are skipped, so that adding one does not change the answer.
fn is_like_formula(text: &str) -> bool {
    let first = text.chars().find(|c| *c != '\'' && (matches!(c, '\t' | '\r' | '\n') || !c.is_whitespace()));
    first.is_some_and(|c| "=+-@\t\r\n＝＋－＠".contains(c))
}

/// Text is always quoted, because a spreadsheet may also split at semicolons, tabs or spaces.
fn text_cell(text: &str) -> String {
    format!("\"{}{}\"", if is_like_formula(text) { "'" } else { "" }, text.replace('"', "\"\""))
}

fn unguarded(text: &str) -> &str {
    text.strip_prefix('\'').filter(|rest| is_like_formula(rest)).unwrap_or(text)
}

/// Whether text can be in a cell as it is. Editors change carriage returns, and terminals obey control characters.
fn is_plain(text: &str) -> bool {
    !text.contains(|c: char| c.is_control() && c != '\n' && c != '\t')
}

/// A row of CSV.
pub(super) fn format(record: &Record) -> String {
    let (key, key_base64) = match str::from_utf8(&record.key) {
        Ok(key) if is_plain(key) => (text_cell(key), String::new()),
        Ok(_) | Err(_) => (String::new(), text_cell(&STANDARD.encode(&record.key))),
    };
    let (value, type_name) = value_cell(&record.value);
    let ttl = record.ttl_ms().map(|ms| ms.to_string()).unwrap_or_default();
    let collection = record.collection.as_deref().map(collection_cell).unwrap_or_default();
    format!("{key},{value},{type_name},{ttl},{collection},{key_base64}\n")
}

/// A name with control characters is written as a JSON string, and so is one that could be mistaken for that.
fn collection_cell(name: &str) -> String {
    let is_verbatim = is_plain(name) && !name.starts_with('"');
    if is_verbatim { text_cell(name) } else { text_cell(&serde_json::Value::from(name).to_string()) }
}

fn value_cell(value: &Value) -> (String, &'static str) {
    let cell = match value.view() {
        View::Null => String::new(),
        View::String(s) if is_plain(s) && s.len() <= STRING_BYTES_MAX => text_cell(s),
        View::String(_) => return (text_cell(&value::to_text(value)), "json"),
        View::Bytes(b) => text_cell(&STANDARD.encode(b)),
        View::Double(d) if !d.is_finite() => text_cell(&d.to_string()),
        View::Bool(_) | View::Int(_) | View::Double(_) | View::List(_) | View::Object(_) => {
            let json = value::to_text(value);
            if json.starts_with(['[', '{']) { text_cell(&json) } else { json }
        }
    };
    (cell, value.type_name())
}

/// A name in a header, without the letter case and spacing that people vary.
fn column_name(cell: &Cell) -> String {
    let name = text::trimmed(&cell.text).trim_start_matches('#').trim_start();
    name.to_lowercase().replace([' ', '-'], "_")
}

/// The meaning of a file's cells.
struct Header {
    dialect: Dialect,
    names: Vec<String>,
    /// The index of each of [`COLUMNS`] in a row.
    indexes: [Option<usize>; COLUMNS.len()],
}

impl Header {
    /// The header in this line, if it has the columns `key` and `value` under some delimiter.
    fn parse(line: &str) -> Option<Header> {
        DELIMITERS.into_iter().find_map(|delimiter| {
            let mut row = Row::new(Dialect { delimiter, is_padded: true });
            row.push_line(line).ok()?;
            let names: Vec<String> = row.finish().iter().map(column_name).collect();
            let indexes = COLUMNS.map(|column| names.iter().position(|name| name == column));
            // In a header such as `key, value`, the spaces show that the rows have them too.
            let is_padded = line.contains(&format!("{delimiter} "));
            indexes[KEY].and(indexes[VALUE])?;
            Some(Header { dialect: Dialect { delimiter, is_padded }, names, indexes })
        })
    }

    /// Whether a row repeats the header, as in files that were concatenated. With two columns it could be data.
    fn is_repeated(&self, cells: &[Cell]) -> bool {
        let is_same = |(cell, name): (&Cell, &String)| cell.text.len() < 100 && column_name(cell) == *name;
        self.names.len() > 2 && cells.len() == self.names.len() && cells.iter().zip(&self.names).all(is_same)
    }

    fn check_shape(&self, cells: &[Cell]) -> Result<(), String> {
        let is_unnamed = |index: usize| self.names.get(index).is_none_or(String::is_empty);
        if let Some(index) = (0..cells.len()).find(|i| is_unnamed(*i) && !cells[*i].text.trim().is_empty()) {
            let text = errors::abbreviate(&cells[index].text);
            return Err(format!("cell {}, \"{text}\", has no column in the header", index + 1));
        }
        match [KEY, VALUE].into_iter().find(|column| self.indexes[*column] >= Some(cells.len())) {
            Some(column) => Err(format!("the row ends before the column \"{}\"", COLUMNS[column])),
            None => Ok(()),
        }
    }

    fn record(&self, cells: &[Cell]) -> Result<Record, String> {
        let cell = |index: Option<usize>| index.and_then(|i| cells.get(i));
        let [key, value, type_name, ttl_ms, collection, key_base64] =
            self.indexes.map(|index| cell(index).map_or("", |cell| unguarded(&cell.text)));
        let key = match (key, key_base64.trim()) {
            ("", "") if cell(self.indexes[KEY]).is_none_or(|cell| !cell.is_quoted) => {
                return Err("the key is empty".to_owned());
            }
            (key, "") => key.into(),
            ("", key) => from_base64("key_base64", key)?,
            _ => return Err("the row has both a key and a key_base64".to_owned()),
        };
        let ttl = match ttl_ms.trim() {
            "" => None,
            ms => {
                Some(ttl_from_ms(integer_text(ms).parse().map_err(|_| not_a("ttl_ms", ms, "whole number"))?)?)
            }
        };
        let collection = match collection {
            name if name.starts_with('"') => serde_json::from_str(name).unwrap_or_else(|_| name.to_owned()),
            name => name.to_owned(),
        };
        let value = parse_value(value, &type_name.trim().to_ascii_lowercase())?;
        Ok(Record { collection: Some(collection).filter(|name| !name.is_empty()), key, value, ttl })
    }
}

fn not_a(what: &str, text: &str, expected: &str) -> String {
    format!("{what} \"{}\" is not a {expected}", errors::abbreviate(text))
}

/// Data frames write the integers of a column that has empty cells as `5.0`.
fn integer_text(text: &str) -> &str {
    text.strip_suffix(".0").unwrap_or(text)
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
        "integer" if !text.starts_with('{') => match formats::json::number(integer_text(text)) {
            Ok(data @ Data::Int(_)) => Ok(Value::encode(&data)),
            Ok(_) | Err(_) => Err(not_a("the value", text, "whole number such as -1234")),
        },
        "double" => value::double(text).ok_or_else(|| not_a("the value", text, "number such as -1234.5")),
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
    pub(super) fn new(text: &mut Text<impl Read>) -> Result<Parser, ReadError> {
        let (mut titles, mut first) = (0, None);
        while titles <= TITLE_LINES_MAX {
            let (number, mut line) = (text.line(), String::new());
            if !text.append_line(&mut line, number)? {
                break;
            }
            if line.trim().is_empty() {
                continue;
            }
            if let Some(header) = Header::parse(&line) {
                let count = |column: &str| header.names.iter().filter(|name| *name == column).count();
                if let Some(column) = COLUMNS.into_iter().find(|column| count(column) > 1) {
                    let cause = format!("the header has the column \"{column}\" more than once");
                    return Err(ReadError::new(number, cause, "remove or rename the others"));
                }
                return Ok(Parser { header: Some(header) });
            }
            first.get_or_insert_with(|| (number, errors::abbreviate(line.trim())));
            titles += 1;
        }
        let Some((number, line)) = first else { return Ok(Parser { header: None }) };
        let cause = format!(
            "there is no header with the columns \"key\" and \"value\"; the file starts with \"{line}\""
        );
        Err(ReadError::new(
            number,
            cause,
            "start a CSV file with a line such as key,value and a JSON Lines file with '{'",
        ))
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let names = self.header.iter().flat_map(|header| &header.names);
        let ignored = names.filter(|name| !name.is_empty() && !COLUMNS.contains(&name.as_str()));
        let warning = |name: &String| format!("the column \"{}\" is not imported", errors::abbreviate(name));
        ignored.take(NAMED_COLUMNS_MAX).map(warning).collect()
    }

    pub(super) fn read(&self, text: &mut Text<impl Read>) -> Result<Option<(u64, Record)>, ReadError> {
        let Some(header) = &self.header else { return Ok(None) };
        while let Some((line, cells)) = Row::new(header.dialect).read(text)? {
            if cells.iter().all(|cell| cell.text.trim().is_empty()) || header.is_repeated(&cells) {
                continue;
            }
            let fix = "give the row the cells of the header, and put quotes around a cell that contains the delimiter";
            header.check_shape(&cells).map_err(|cause| ReadError::new(line, cause, fix))?;
            let record =
                header.record(&cells).map_err(|cause| ReadError::new(line, cause, "correct that cell"))?;
            return Ok(Some((line, record)));
        }
        Ok(None)
    }
}
