//! Finds the header of a CSV file, and checks rows against it.
//!
//! The header is the first row with the columns `key` and `value`. Lines before it are *titles*, and are
//! skipped. The delimiter is not known yet, so each line is parsed with every delimiter.
//!
//! An export *marks* its start and its end, so that an import notices a file that was cut short (`bounds`).
//! The mark is a pair of quotes around the cell `type`, in the header and in the last row.

use super::super::bounds::{Bounds, RING_FIELD};
use super::super::json::{BEFORE_JSON_FIX, starts_like_json};
use super::super::record::ReadError;
use super::super::text::Text;
use super::row::{Cell, Dialect, Row};
use std::io::Read;

pub(super) const COLUMNS: [&str; 7] =
    ["key", "value", "type", "ttl_ms", "collection", "key_base64", "expires_at"];
const KEY: usize = 0;
const VALUE: usize = 1;
const TYPE: usize = 2;
const TTL: usize = 3;
/// The exports of releases before 0.10 have only the columns before this one.
const EXPIRES_AT: usize = 6;
const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// How many non-empty lines may precede the header.
const TITLE_LINES_MAX: usize = 100;
/// The longest header with line breaks in its names.
const OPEN_HEADER_BYTES_MAX: usize = 64 << 10;
/// How many ignored columns a warning names.
const NAMED_COLUMNS_MAX: usize = 10;

/// A name in a header, without the letter case and spacing that people vary.
fn column_name(cell: &Cell) -> String {
    let name = errors::text::trimmed(&cell.text).trim_start_matches('#').trim_start();
    name.to_lowercase().replace([' ', '-'], "_")
}

/// The meaning of a file's cells.
pub(super) struct Header {
    pub(super) dialect: Dialect,
    /// The name of each of the file's columns, as `column_name` spells it.
    names: Vec<String>,
    /// The first columns that are not imported, as the file spells them.
    ignored: Vec<String>,
    /// Whether the header's own cells `key` and `type` are in quotes.
    is_key_quoted: bool,
    is_type_quoted: bool,
    /// The index of each of [`COLUMNS`] in a row.
    indexes: [Option<usize>; COLUMNS.len()],
}

/// A row that may be the header, under one delimiter.
struct Candidate {
    line: u64,
    bytes: usize,
    row: Row,
}

impl Header {
    /// Skips to the header and reads it. `None` for a file without any text.
    pub(super) fn find(text: &mut Text<impl Read>) -> Result<Option<Header>, ReadError> {
        let (mut titles, mut first, mut json_line) = (0, None, None);
        // A quote that is open at the end of a line is either in a title, or around a name with a line break.
        let mut open: Vec<Candidate> = Vec::new();
        while titles <= TITLE_LINES_MAX {
            let (number, mut line) = (text.line(), String::new());
            if !text.append_line(&mut line, number)? {
                break;
            }
            open.retain(|candidate| candidate.bytes + line.len() <= OPEN_HEADER_BYTES_MAX);
            let mut candidates = std::mem::take(&mut open);
            if !line.trim().is_empty() {
                let row = |delimiter| Row::new(Dialect { delimiter, is_padded: true });
                candidates.extend(DELIMITERS.map(|d| Candidate { line: number, bytes: 0, row: row(d) }));
                first.get_or_insert_with(|| (number, errors::abbreviate(line.trim())));
                json_line = json_line.or(starts_like_json(&line).then_some(number));
                titles += 1;
            }
            for mut candidate in candidates {
                candidate.bytes += line.len();
                if candidate.row.push_line(&line).is_err() {
                    continue;
                }
                if candidate.row.is_open() {
                    open.extend((candidate.bytes <= OPEN_HEADER_BYTES_MAX).then_some(candidate));
                } else if let Some(header) = Header::of(candidate.row) {
                    header.check_names(candidate.line)?;
                    return header.without_duplicates(candidate.line).map(Some);
                }
            }
        }
        first.map_or(Ok(None), |(number, start)| Err(missing(number, &start, json_line)))
    }

    /// The header in this row, if it has the columns `key` and `value`.
    fn of(row: Row) -> Option<Header> {
        // In a header such as `key, value`, the spaces show that the rows have them too.
        let dialect = row.observed_dialect();
        let cells = row.finish();
        let names: Vec<String> = cells.iter().map(column_name).collect();
        let indexes = COLUMNS.map(|column| names.iter().position(|name| name == column));
        let is_key_quoted = cells[indexes[VALUE].and(indexes[KEY])?].is_quoted;
        let ignored = names
            .iter()
            .zip(&cells)
            .filter(|(name, _)| !name.is_empty() && *name != RING_FIELD && !COLUMNS.contains(&name.as_str()));
        let ignored =
            ignored.take(NAMED_COLUMNS_MAX).map(|(_, cell)| errors::abbreviate(&cell.text)).collect();
        let is_type_quoted = indexes[TYPE].is_some_and(|index| cells[index].is_quoted);
        Some(Header { dialect, names, ignored, is_key_quoted, is_type_quoted, indexes })
    }

    /// Refuses an unknown column that seems meant as a known one, because its data would be lost.
    fn check_names(&self, line: u64) -> Result<(), ReadError> {
        for name in self.names.iter().filter(|name| !COLUMNS.contains(&name.as_str())) {
            if let Some(fix) = super::misnamed::fix(name, &self.names) {
                let cause = format!(
                    "the column \"{}\" would be ignored, and seems misnamed",
                    errors::abbreviate(name)
                );
                return Err(ReadError::new(line, cause, fix));
            }
        }
        Ok(())
    }

    fn without_duplicates(self, line: u64) -> Result<Header, ReadError> {
        let count = |column: &str| self.names.iter().filter(|name| *name == column).count();
        let Some(column) = COLUMNS.into_iter().find(|column| count(column) > 1) else { return Ok(self) };
        let cause = format!("the header has the column \"{column}\" more than once");
        Err(ReadError::new(line, cause, "remove or rename the others"))
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.ignored.iter().map(|name| format!("the column \"{name}\" is not imported")).collect()
    }

    /// Whether the file has all the columns of an export.
    pub(super) fn is_export(&self) -> bool {
        self.indexes[..EXPIRES_AT].iter().all(Option::is_some)
    }

    /// Whether it has the mark with which an export begins. If `key` is quoted too, the quotes are no mark.
    pub(super) fn starts_export(&self) -> bool {
        self.is_export() && self.is_type_quoted && !self.is_key_quoted
    }

    /// Notes in `bounds` the ring that a row names, and counts its mark. A marked record ends an export, and
    /// a marked repetition of the header begins the next. Returns whether the row is marked.
    pub(super) fn observe(&self, cells: &[Cell], is_record: bool, bounds: &mut Bounds) -> bool {
        if is_record && bounds.ring.is_none() {
            let ring =
                self.names.iter().position(|name| name == RING_FIELD).and_then(|index| cells.get(index));
            bounds.observe_ring(ring.map(|cell| cell.text.as_str()));
        }
        let selected = self.select(cells);
        // A row that lacks its last cells may have been cut off, so it does not count as the end. That
        // includes a row with a TTL that stops at an empty `expires_at`.
        let is_filled = |column: usize| selected[column].is_some_and(|cell| !cell.text.is_empty());
        let lacks_expiry = self.indexes[EXPIRES_AT].is_some_and(|index| {
            cells.len() <= index || (cells.len() == index + 1 && is_filled(TTL) && !is_filled(EXPIRES_AT))
        });
        let is_marked = self.starts_export()
            && selected[..EXPIRES_AT].iter().all(Option::is_some)
            && !lacks_expiry
            && selected[TYPE].is_some_and(|cell| cell.is_quoted);
        *if is_record { &mut bounds.ends } else { &mut bounds.starts } += u64::from(is_marked);
        is_marked
    }

    /// A row's cell in each of [`COLUMNS`].
    pub(super) fn select<'a>(&self, cells: &'a [Cell]) -> [Option<&'a Cell>; COLUMNS.len()] {
        self.indexes.map(|index| cells.get(index?))
    }

    /// Whether a row is a record, and not empty or a repetition of the header. Refuses one that is ambiguous
    /// or does not fit.
    pub(super) fn is_record(&self, line: u64, cells: &[Cell]) -> Result<bool, ReadError> {
        let [key, value, ..] = self.select(cells);
        // A blank row is a record only if its key is quoted. A key of unquoted spaces is ambiguous.
        if cells.iter().all(|cell| cell.text.trim().is_empty()) {
            match key.filter(|_| value.is_some()) {
                Some(key) if key.is_quoted => {}
                Some(key) if !key.text.is_empty() => {
                    let fix = "remove the row, or put its key in quotes";
                    return Err(ReadError::new(line, "the row has nothing but spaces", fix));
                }
                Some(_) | None => return Ok(false),
            }
        }
        if let Some(names) = self.as_header(cells) {
            // With no other column, quotes are the only sign that `"key","value"` is meant as a record.
            let may_be_record =
                names.len() == 2 && !self.is_key_quoted && key.is_some_and(|key| key.is_quoted);
            if names == self.names && !may_be_record {
                return Ok(false);
            }
            let fix = "import each file on its own; if the row is a record, give it the type string in a column \"type\"";
            return Err(ReadError::new(line, "the row looks like the header of another file", fix));
        }
        let fix =
            "give the row the cells of the header, and put quotes around a cell that contains the delimiter";
        self.check_shape(cells).map(|()| true).map_err(|cause| ReadError::new(line, cause, fix))
    }

    /// The names in a row that has `key`, `value` and nothing but names of columns, as in files that were
    /// concatenated.
    fn as_header(&self, cells: &[Cell]) -> Option<Vec<String>> {
        let name = |cell: &Cell| {
            let name = (cell.text.len() <= OPEN_HEADER_BYTES_MAX).then(|| column_name(cell))?;
            (name.is_empty() || COLUMNS.contains(&name.as_str()) || self.names.contains(&name))
                .then_some(name)
        };
        let names: Vec<String> = cells.iter().map(name).collect::<Option<_>>()?;
        [KEY, VALUE].iter().all(|column| names.iter().any(|name| name == COLUMNS[*column])).then_some(names)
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
}

/// The error for a file without a header, whose first text is `start` on `line`.
fn missing(line: u64, start: &str, json_line: Option<u64>) -> ReadError {
    match json_line {
        Some(json) if json == line => ReadError::new(line, "the file is JSON, not CSV", "omit --format"),
        Some(json) => {
            let cause = format!("\"{start}\" precedes the JSON on line {json}, and JSON has no titles");
            ReadError::new(line, cause, BEFORE_JSON_FIX)
        }
        None => ReadError::new(
            line,
            format!(
                "there is no header with the columns \"key\" and \"value\"; the file starts with \"{start}\""
            ),
            "start a CSV file with a line such as key,value and a JSON Lines file with '{'",
        ),
    }
}
