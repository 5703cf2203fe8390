//! Protects cells from spreadsheets, which ignore quotes when they decide what a cell means.
//!
//! To *guard* a cell is to put an apostrophe before its text, so that a spreadsheet leaves the text alone. A
//! *mark* is a note in a row's type cell on how the row was written: `guarded_COLUMN`, `COLUMN_bytes=N` or
//! `lf`.
//!
//! Invariants:
//! 1. A spreadsheet takes no written cell for a formula. A cell that looks like one is guarded. Reading
//!    removes the apostrophe only from a file with all columns of an export, or where a mark says so, because
//!    in anyone else's file it is data.
//! 2. With `--spreadsheet`, every cell with text is guarded, because what a spreadsheet reformats depends on
//!    its language. The row then has a mark for each guarded cell, as in `string+guarded_value`.
//! 3. Where a mark shows that a cell was reformatted or cut off, the row is refused.

use std::borrow::Cow;

/// Precedes each mark.
pub(super) const SEPARATOR: char = '+';
/// The mark of a row whose cells contain line breaks. Those are LF, whatever an editor has made of them.
const LF: &str = "lf";
/// Excel cuts a cell off after 32,767 characters, and LibreOffice after 65,535. The length of a longer one is
/// recorded.
const CELL_BYTES_MAX: usize = 32_000;
/// Excel shows longer numbers with an exponent, and saves what it shows.
const NUMBER_CHARS_MAX: usize = 11;

/// Whether a spreadsheet may evaluate a cell. Apostrophes are skipped, so that adding one does not change the
/// answer.
fn is_like_formula(text: &str) -> bool {
    let first = text.chars().find(|c| *c != '\'' && (matches!(c, '\t' | '\r' | '\n') || !c.is_whitespace()));
    first.is_some_and(|c| "=+-@\t\r\n＝＋－＠".contains(c))
}

/// Whether a cell can be a spreadsheet's own output. A number or a date has a digit, and a boolean or an
/// error is in capitals.
fn may_be_reformatted(cell: &str) -> bool {
    !cell.is_empty() && (cell.contains(char::is_numeric) || !cell.contains(char::is_lowercase))
}

/// Whether text is a whole number that a spreadsheet saves as it is.
fn is_short_integer(text: &str) -> bool {
    text.len() <= NUMBER_CHARS_MAX && text.parse::<i64>().is_ok_and(|n| n.to_string() == text)
}

/// Whether a spreadsheet keeps the value of a number. With a decimal comma, it would read `1.234` as 1234.
fn is_stable_number(text: &str) -> bool {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_short = text.len() <= NUMBER_CHARS_MAX && fraction.len() <= 2;
    is_short && is_short_integer(whole) && fraction.bytes().all(|byte| byte.is_ascii_digit())
}

/// Collects the marks of a row while its cells are written.
pub(super) struct Guards {
    /// If not, only formulas are guarded, and the row has no marks.
    is_for_spreadsheet: bool,
    marks: Vec<String>,
}

impl Guards {
    pub(super) fn new(is_for_spreadsheet: bool) -> Guards {
        Guards { is_for_spreadsheet, marks: Vec::new() }
    }

    /// A cell with this text. It is always quoted, because a spreadsheet may also split at semicolons, tabs
    /// or spaces.
    pub(super) fn cell(&mut self, column: &str, text: &str) -> String {
        // A spreadsheet drops the quotes that tell the empty key from a missing one.
        let is_marked = self.is_for_spreadsheet && (!text.is_empty() || column == "key");
        if is_marked {
            self.add_marks(column, text);
        }
        let apostrophe = if is_marked || is_like_formula(text) { "'" } else { "" };
        format!("\"{apostrophe}{}\"", text.replace('"', "\"\""))
    }

    /// The cell of a value that is a number, a list or an object.
    pub(super) fn json_cell(&mut self, json: String) -> String {
        let is_text = json.starts_with(['[', '{']) || self.is_for_spreadsheet && !is_stable_number(&json);
        if is_text { self.cell("value", &json) } else { json }
    }

    fn add_marks(&mut self, column: &str, text: &str) {
        self.marks.push(format!("guarded_{column}"));
        if text.len() > CELL_BYTES_MAX {
            self.marks.push(format!("{column}_bytes={}", text.len()));
        }
        if text.contains('\n') && !self.marks.iter().any(|mark| mark == LF) {
            self.marks.push(LF.to_owned());
        }
    }

    pub(super) fn type_cell(self, type_name: &str) -> String {
        self.marks.iter().fold(type_name.to_owned(), |cell, mark| format!("{cell}{SEPARATOR}{mark}"))
    }
}

/// The marks of a row that is being read: what follows the first [`SEPARATOR`] of its type, in lower case.
#[derive(Clone, Copy)]
pub(super) struct Marks<'a>(pub(super) &'a str);

impl<'a> Marks<'a> {
    fn iter(self) -> impl Iterator<Item = &'a str> {
        self.0.split(SEPARATOR).filter(|mark| !mark.is_empty())
    }

    /// The first mark that is about none of these columns.
    pub(super) fn unknown(self, columns: &[&str]) -> Option<&'a str> {
        let is_about =
            |mark: &str, column: &str| is_guard(mark, column) || recorded_bytes(mark, column).is_some();
        self.iter().find(|mark| *mark != LF && !columns.iter().any(|column| is_about(mark, column)))
    }

    /// The text that was written to a cell, or why it is lost. `is_export` says that the file has all columns
    /// of an export, which guards formulas even without a mark.
    pub(super) fn text<'c>(
        self,
        column: &str,
        cell: &'c str,
        is_export: bool,
    ) -> Result<Cow<'c, str>, String> {
        let is_guarded = self.iter().any(|mark| is_guard(mark, column));
        let text = match cell.strip_prefix('\'') {
            Some(rest) if is_guarded || is_export && is_like_formula(rest) => rest,
            None if is_guarded && may_be_reformatted(cell) => {
                return Err(format!(
                    "the {column} \"{}\" has lost the apostrophe of guarded_{column}, so a spreadsheet may have reformatted it",
                    errors::abbreviate(cell)
                ));
            }
            Some(_) | None => cell,
        };
        let text = match text.contains('\r') && self.iter().any(|mark| mark == LF) {
            true => Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n")),
            false => Cow::Borrowed(text),
        };
        match self.iter().find_map(|mark| recorded_bytes(mark, column)) {
            Some(bytes) if bytes != text.len() => Err(format!(
                "the {column} has {} bytes, but the row says {column}_bytes={bytes}; spreadsheets cut long cells off",
                text.len()
            )),
            Some(_) | None => Ok(text),
        }
    }
}

fn is_guard(mark: &str, column: &str) -> bool {
    mark.strip_prefix("guarded_") == Some(column)
}

fn recorded_bytes(mark: &str, column: &str) -> Option<usize> {
    mark.strip_prefix(column)?.strip_prefix("_bytes=")?.parse().ok()
}
