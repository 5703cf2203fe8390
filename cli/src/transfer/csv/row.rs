//! Splits delimited text into cells, as in RFC 4180.
//!
//! The `csv` crate is not used because it accepts unbalanced quotes, so that a missing one silently merges
//! rows, and because it does not bound the length of a row.

use super::super::record::ReadError;
use super::super::text::Text;
use std::io::Read;

/// As many columns as a spreadsheet has.
const CELLS_MAX: usize = 16_384;
const QUOTING: &str =
    "enclose a cell that contains quotes, delimiters or line breaks in quotes, and double each quote in it";

/// How a file separates its cells.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: char,
    /// Whether spaces around a cell are layout rather than data.
    pub(super) is_padded: bool,
}

#[derive(Default)]
pub(super) struct Cell {
    pub(super) text: String,
    pub(super) is_quoted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    CellStart,
    Unquoted,
    Quoted,
    /// After a quote in a quoted cell: it ends the cell unless another one follows.
    Quote,
    /// Among the spaces after a closing quote.
    Closed,
}

/// A row that is being parsed.
pub(super) struct Row {
    dialect: Dialect,
    cells: Vec<Cell>,
    cell: Cell,
    state: State,
    /// Whether a space outside quotes has followed a delimiter.
    has_padding: bool,
}

impl Row {
    pub(super) fn new(dialect: Dialect) -> Row {
        Row { dialect, cells: Vec::new(), cell: Cell::default(), state: State::CellStart, has_padding: false }
    }

    /// Reads the next row, which may span lines, and returns its first line and its cells.
    pub(super) fn read(mut self, text: &mut Text<impl Read>) -> Result<Option<(u64, Vec<Cell>)>, ReadError> {
        let (line, mut raw) = (text.line(), String::new());
        loop {
            let start = raw.len();
            if !text.append_line(&mut raw, line)? {
                let unclosed =
                    ReadError::new(line, "a quote in the row that starts here is never closed", QUOTING);
                return if raw.is_empty() { Ok(None) } else { Err(unclosed) };
            }
            self.push_line(&raw[start..]).map_err(|cause| ReadError::new(line, cause, QUOTING))?;
            if !self.is_open() {
                return Ok(Some((line, self.finish())));
            }
        }
    }

    pub(super) fn push_line(&mut self, line: &str) -> Result<(), String> {
        for c in line.chars() {
            self.state = match (self.state, c) {
                (State::Quoted, '"') => State::Quote,
                (State::Quoted, _) | (State::Quote, '"') => {
                    self.cell.text.push(c);
                    State::Quoted
                }
                (state, '\r' | '\n') => state,
                (_, c) if c == self.dialect.delimiter => {
                    if self.cells.len() >= CELLS_MAX {
                        return Err(format!("the row has more than {CELLS_MAX} cells"));
                    }
                    self.end_cell();
                    State::CellStart
                }
                (State::CellStart, ' ') if self.dialect.is_padded => {
                    self.has_padding |= !self.cells.is_empty();
                    State::CellStart
                }
                (State::CellStart, '"') => {
                    self.cell.is_quoted = true;
                    State::Quoted
                }
                (State::CellStart | State::Unquoted, _) => {
                    self.cell.text.push(c);
                    State::Unquoted
                }
                (State::Quote | State::Closed, ' ') => State::Closed,
                (State::Quote | State::Closed, _) => {
                    return Err(format!("{c:?} follows the closing quote of cell {}", self.cells.len() + 1));
                }
            };
        }
        Ok(())
    }

    /// Whether a quoted cell continues on the next line.
    pub(super) fn is_open(&self) -> bool {
        self.state == State::Quoted
    }

    /// The row's dialect, which is padded only if the row is.
    pub(super) fn observed_dialect(&self) -> Dialect {
        Dialect { is_padded: self.has_padding, ..self.dialect }
    }

    fn end_cell(&mut self) {
        let mut cell = std::mem::take(&mut self.cell);
        if self.dialect.is_padded && !cell.is_quoted {
            cell.text.truncate(cell.text.trim_end_matches(' ').len());
        }
        self.cells.push(cell);
    }

    pub(super) fn finish(mut self) -> Vec<Cell> {
        self.end_cell();
        self.cells
    }
}
