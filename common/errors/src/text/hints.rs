//! Names the cause of a syntax error where a parser's own message does not. The text is never repaired.

use core::ops::Range;

const FENCE: &str = "```";
const FENCE_FIX: &str = "remove the Markdown fence";
/// What people and other programs write, but JSON does not allow.
const NOT_JSON: [(&[&str], &str); 4] = [
    (&["//", "/*", "#"], "JSON has no comments"),
    (&[FENCE], FENCE_FIX),
    (&["NaN", "Infinity"], "JSON has only finite numbers"),
    (&["'"], "strings need double quotes"),
];

/// A suffix for a parse error at byte offset `at`, if the character there is not ASCII but may look like it.
pub fn look_alike_hint(text: &str, at: usize) -> String {
    let found = match text.get(at..).and_then(|rest| rest.chars().next()) {
        Some(c @ ('\u{a0}' | '\u{202f}')) => format!("U+{:04X}, a no-break space", u32::from(c)),
        Some(c) if c.is_ascii() => return String::new(),
        Some(c) if is_invisible(c) => format!("U+{:04X}", u32::from(c)),
        Some(c) => format!("{c}, U+{:04X}", u32::from(c)),
        None => return String::new(),
    };
    format!("; found {found}, which is not an ASCII quote, space, letter or digit")
}

/// Names the common mistake with which `rest` starts, which is a JSON text from its syntax error on.
pub fn json_mistake(rest: &str) -> Option<&'static str> {
    let known = NOT_JSON.iter().find(|(starts, _)| starts.iter().any(|start| rest.starts_with(start)));
    known.map(|(_, mistake)| *mistake)
}

/// The cause of an error that a TOML parser reports with this span and message. It repeats no value of the
/// file.
pub fn toml_cause(text: &str, span: Option<Range<usize>>, message: &str) -> String {
    let before = span.and_then(|span| text.get(..span.start)).unwrap_or_default();
    let start = before.rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    // The parser may point at the start or the end of the word that has an invisible character.
    let hint = match line.find(|c: char| !c.is_ascii() && is_invisible(c)) {
        _ if line.trim_start().starts_with(FENCE) => format!("; {FENCE_FIX}"),
        Some(at) => look_alike_hint(line, at),
        None => look_alike_hint(text, before.len()),
    };
    // For an unquoted value such as `10.2.1.3:8000`, the parser's own message is about a malformed number. It
    // is replaced if there is no other hint, the error lies after the key, and the value has no quotes and
    // starts like a word, an address or a path.
    let is_bare = |value: &str| {
        value.trim_start().starts_with(|c: char| c.is_ascii_alphanumeric() || "/.~:".contains(c))
    };
    let message = match line.split_once('=').filter(|(_, value)| !value.contains(['"', '\''])) {
        Some((key, value))
            if hint.is_empty()
                && before.len() > start + key.len()
                && is_bare(value.trim_start_matches([' ', '['])) =>
        {
            "a value that is no number, such as an address, a path or a size, needs quotes"
        }
        Some(_) | None => message,
    };
    format!("line {}: {message}{hint}", 1 + before.matches('\n').count())
}

pub(super) fn is_invisible(c: char) -> bool {
    c.is_whitespace() || c.is_control() || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_alike_character_is_named() {
        assert!(look_alike_hint("{“a”: 1}", 1).contains("“, U+201C"));
        assert!(look_alike_hint("a\u{a0}= 1", 1).contains("found U+00A0, a no-break space"));
        assert_eq!(
            (look_alike_hint("ab", 1), look_alike_hint("ab", 2), look_alike_hint("ä", 1)),
            Default::default()
        );
    }
}
