//! Decodes TOML as people save it after copying from a web page or a chat.

use super::{EncodingError, decode};

/// Invalid bytes travel through the scanner as characters of a private use plane.
const INVALID_BYTE_BASE: u32 = 0x10_ff00;

/// Like [`decode`], and removes what TOML refuses although it has one meaning: no-break spaces outside of strings, the lines of a
/// Markdown fence, and bytes in comments that are not UTF-8, which are taken for Latin-1. Strings and line numbers do not change.
pub fn decode_toml(bytes: &[u8]) -> Result<String, EncodingError> {
    let (text, has_invalid_bytes) = match decode(bytes) {
        Err(EncodingError::Byte { .. }) => (decode(mark_invalid_bytes(bytes).as_bytes())?, true),
        decoded => (decoded?, false),
    };
    let (mut out, mut rest) = (String::with_capacity(text.len()), text.as_str());
    let invalid_byte = |c: char| {
        u8::try_from(u32::from(c).checked_sub(INVALID_BYTE_BASE)?).ok().filter(|_| has_invalid_bytes)
    };
    while let Some(first) = rest.chars().next() {
        let line_bytes = || rest.find(['\r', '\n']).unwrap_or(rest.len());
        let is_fence = rest.starts_with("```") && (out.is_empty() || out.ends_with('\n'));
        let (token, after) = rest.split_at(match first {
            '#' => line_bytes(),
            '`' if is_fence => line_bytes(),
            '"' | '\'' => string_bytes(rest),
            other => other.len_utf8(),
        });
        match first {
            '#' => out.extend(token.chars().map(|c| invalid_byte(c).map_or(c, char::from))),
            '\u{a0}' | '\u{202f}' => out.push(' '),
            _ if is_fence => {}
            _ => match token.chars().find_map(invalid_byte) {
                Some(byte) => return Err(EncodingError::Byte { line: 1 + out.matches('\n').count(), byte }),
                None => out.push_str(token),
            },
        }
        rest = after;
    }
    Ok(out)
}

fn mark_invalid_bytes(bytes: &[u8]) -> String {
    let mark = |byte: &u8| char::from_u32(INVALID_BYTE_BASE + u32::from(*byte));
    bytes
        .utf8_chunks()
        .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().filter_map(mark)))
        .collect()
}

/// The length of the string that starts the text, or of the whole text if it is never closed.
fn string_bytes(text: &str) -> usize {
    let quote = ["\"\"\"", "'''", "\"", "'"]
        .into_iter()
        .find(|quote| text.starts_with(quote))
        .unwrap_or_default()
        .as_bytes();
    let (bytes, mut at) = (text.as_bytes(), quote.len());
    while at < bytes.len() && !bytes[at..].starts_with(quote) {
        at += if bytes[at] == b'\\' && quote[0] == b'"' { 2 } else { 1 };
    }
    let end = (at + quote.len()).min(bytes.len());
    // A string of several lines may end with quotes of its own.
    end + bytes[end..].iter().take(quote.len() - 1).take_while(|byte| **byte == quote[0]).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_has_one_meaning_is_changed() {
        let strings = "a = \"\u{a0}\\\"\u{a0}\"\nb = '\u{a0}\\'\nc = \"\"\"\n```\u{a0}#\"\"\"\"\nd = \"\" # it's\u{a0}\n";
        assert_eq!(decode_toml(strings.as_bytes()).unwrap(), strings);
        let copied = format!("```toml\n{strings}e\u{a0}=\u{202f}1\n```");
        assert_eq!(decode_toml(copied.as_bytes()).unwrap(), format!("\n{strings}e = 1\n"));
        assert_eq!(decode_toml(b"a = 1 # K\xf6ln\n").unwrap(), "a = 1 # Köln\n");
        assert_eq!(
            decode_toml(b"# K\xf6ln\na = '# \xfc'\n"),
            Err(EncodingError::Byte { line: 2, byte: 0xfc })
        );
        assert_eq!(decode_toml("a = \"\\".as_bytes()).unwrap(), "a = \"\\");
    }
}
