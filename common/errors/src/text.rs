//! Decoding, trimming and escaping of external text: settings, arguments and files.

mod decoder;
mod hints;
mod shell;

pub use decoder::{Decoder, EncodingError, Undecodable, decode, is_misdecoded};
pub use hints::{json_mistake, look_alike_hint, toml_cause};
pub use shell::{shell_path, shell_word};

/// Quote pairs that remain around a value when no shell has processed it.
const QUOTES: &[(char, char)] = &[('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Strips surrounding whitespace, invisible characters and one pair of quotes, which `docker --env-file` and
/// similar tools leave in place.
pub fn trimmed(text: &str) -> &str {
    let text = text.trim_matches(hints::is_invisible);
    // In `"a","b"` the first and last quotes are not a pair.
    let inner = |(open, close): &(char, char)| {
        text.strip_prefix(*open)?.strip_suffix(*close).filter(|t| !t.contains([*open, *close]))
    };
    QUOTES.iter().find_map(inner).map_or(text, |t| t.trim_matches(hints::is_invisible))
}

/// Escapes invalid UTF-8 (`\xFF`) and control characters (`\u{1b}`) other than newline and tab.
pub fn escape_for_terminal(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() && !matches!(c, '\n' | '\t') {
                out.extend(c.escape_debug());
            } else {
                out.push(c);
            }
        }
        out.extend(chunk.invalid().iter().map(|b| format!("\\x{b:02X}")));
    }
    out
}

/// Escapes the control characters from U+007F to U+009F in JSON text, which keeps its meaning. JSON's writers
/// leave them, and some terminals obey them.
pub fn escape_json_controls(json: String) -> String {
    let is_unescaped = |c: char| matches!(c, '\u{7f}'..='\u{9f}');
    // Their UTF-8 starts with one of these bytes, which most text lacks.
    if !json.as_bytes().contains(&0x7f) && !json.as_bytes().contains(&0xc2) {
        return json;
    }
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unescaped(c) {
            out.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_whitespace_and_quotes_are_trimmed() {
        for text in [
            "10.2.1.3",
            " 10.2.1.3 ",
            "10.2.1.3\r",
            "10.2.1.3\r\n",
            "\"10.2.1.3\"",
            "'10.2.1.3'",
            " \" 10.2.1.3 \"\r",
            "\u{feff}10.2.1.3",
            "10.2.1.3\u{a0}",
            "10.2.1.3\u{200b}",
            "“10.2.1.3”",
            "\t10.2.1.3",
        ] {
            assert_eq!(trimmed(text), "10.2.1.3", "{text:?}");
        }
        for nothing in ["", " ", "\"\"", "''", "\" \"", "\r\n"] {
            assert_eq!(trimmed(nothing), "", "{nothing:?}");
        }
        assert_eq!(trimmed("\"a"), "\"a", "an unpaired quote stays");
        assert_eq!(trimmed("\""), "\"");
        assert_eq!(trimmed("\"a\",\"b\""), "\"a\",\"b\"", "a list of two");
    }

    #[test]
    fn terminal_escape_sequences_are_escaped() {
        assert_eq!(escape_for_terminal(b"K\xc3\xb6ln\t1\n"), "Köln\t1\n");
        assert_eq!(escape_for_terminal(b"\x1b]0;title\x07\r\n\xff"), "\\u{1b}]0;title\\u{7}\\r\n\\xFF");
    }
}
