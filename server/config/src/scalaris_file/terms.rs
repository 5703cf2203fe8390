//! Parses Erlang terms in source form, as `file:consult` does. Values that no setting needs are only skipped.

use std::collections::BTreeMap;

/// The deepest nesting of tuples, lists, maps and binaries.
const DEPTH_MAX: usize = 32;

/// A term of a configuration file.
#[derive(Debug)]
pub(super) enum ConfigTerm {
    /// An atom, a number or a string, without its quotes.
    Text(String),
    Tuple(Vec<ConfigTerm>),
    List(Vec<ConfigTerm>),
    /// A map or a binary.
    Other,
}

impl ConfigTerm {
    pub(super) fn integer(&self) -> Option<u64> {
        if let ConfigTerm::Text(text) = self { text.parse().ok() } else { None }
    }
}

/// The entries of a file by key, each with its line. An error names the line.
pub(super) fn entries(text: &str) -> Result<BTreeMap<String, (ConfigTerm, usize)>, String> {
    let (mut parser, mut entries) = (Parser { rest: text, line: 1 }, BTreeMap::new());
    loop {
        parser.skip_blanks();
        if parser.rest.is_empty() {
            return Ok(entries);
        }
        let line = parser.line;
        let Some(term) = parser.term(0).filter(|_| parser.take(".")) else {
            return Err(format!(
                "line {}: the entry that begins in line {line} is not an Erlang term with a final dot",
                parser.line
            ));
        };
        let pair = if let ConfigTerm::Tuple(fields) = term {
            <[ConfigTerm; 2]>::try_from(fields).ok()
        } else {
            None
        };
        let Some([ConfigTerm::Text(key), value]) = pair else {
            return Err(format!("line {line}: the entry is not a key and a value"));
        };
        entries.insert(key, (value, line));
    }
}

struct Parser<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Parser<'a> {
    fn advance(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        (self.rest, self.line) = (rest, self.line + taken.matches('\n').count());
        taken
    }

    fn skip_blanks(&mut self) {
        loop {
            self.advance(self.rest.len() - self.rest.trim_start().len());
            if !self.rest.starts_with('%') {
                return;
            }
            self.advance(self.rest.find('\n').unwrap_or(self.rest.len()));
        }
    }

    /// Consumes `token` if it is next.
    fn take(&mut self, token: &str) -> bool {
        self.skip_blanks();
        self.rest.starts_with(token) && !self.advance(token.len()).is_empty()
    }

    fn term(&mut self, depth: usize) -> Option<ConfigTerm> {
        if self.take("{") {
            self.sequence("}", depth).map(ConfigTerm::Tuple)
        } else if self.take("[") {
            self.sequence("]", depth).map(ConfigTerm::List)
        } else if self.take("#{") {
            self.sequence("}", depth).map(|_| ConfigTerm::Other)
        } else if self.take("<<") {
            self.sequence(">>", depth).map(|_| ConfigTerm::Other)
        } else if self.rest.starts_with(['"', '\'']) {
            let mut text = self.quoted()?.to_owned();
            // Adjacent strings are one string.
            while self.is_at_string() {
                text.push_str(self.quoted()?);
            }
            Some(ConfigTerm::Text(text))
        } else {
            self.word().map(|word| ConfigTerm::Text(word.to_owned()))
        }
    }

    fn is_at_string(&mut self) -> bool {
        self.skip_blanks();
        self.rest.starts_with('"')
    }

    fn sequence(&mut self, end: &str, depth: usize) -> Option<Vec<ConfigTerm>> {
        let mut terms = Vec::new();
        while !self.take(end) {
            let is_separated =
                terms.is_empty() || [",", "|", "=>"].into_iter().any(|separator| self.take(separator));
            if !is_separated || depth == DEPTH_MAX {
                return None;
            }
            terms.push(self.term(depth + 1)?);
        }
        Some(terms)
    }

    /// The text between the quote that is next and its counterpart, with escapes as they are.
    fn quoted(&mut self) -> Option<&'a str> {
        let mut characters = self.rest.char_indices();
        let (_, quote) = characters.next()?;
        loop {
            match characters.next()? {
                (_, '\\') => _ = characters.next(),
                (end, c) if c == quote => return self.advance(end + 1).get(1..end),
                _ => {}
            }
        }
    }

    /// An atom or a number, or arithmetic without blanks. A dot belongs to it only before a digit.
    fn word(&mut self) -> Option<&'a str> {
        let is_part = |(at, c): &(usize, char)| match c {
            '.' => self.rest[at + 1..].starts_with(|next: char| next.is_ascii_digit()),
            _ => c.is_alphanumeric() || "_@#$+-*/:".contains(*c),
        };
        let end = self
            .rest
            .char_indices()
            .find(|character| !is_part(character))
            .map_or(self.rest.len(), |(at, _)| at);
        (end > 0).then(|| self.advance(end))
    }
}
