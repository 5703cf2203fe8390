//! Quotes users' text for the commands that messages suggest.
//!
//! Invariants:
//! 1. A shell reads a quoted word as exactly the original text, and expands nothing in it.
//! 2. A quoted word has no control characters.
//! 3. Messages enclose a command in single quotes. If those are pasted with it, no part of the word runs
//!    either.

use core::fmt::Write;
use std::path::Path;

/// Whether no shell gives the character a meaning inside a word.
fn is_literal(c: char) -> bool {
    c.is_alphanumeric() || "_-./:,@+".contains(c)
}

/// Whether the character stands for itself between double quotes, and cannot end the single quotes around a
/// command.
fn is_literal_in_quotes(c: char) -> bool {
    is_literal(c) || (c == ' ' || c.is_ascii_graphic()) && !"\"'`$\\!".contains(c)
}

/// Formats text as one word of a shell command: as it is, in double quotes, or as `$'...'` with escaped
/// bytes.
///
/// No shell can pass a NUL character, and the word ends at the first one.
pub fn shell_word(text: impl AsRef<[u8]>) -> String {
    let bytes = text.as_ref();
    match core::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && text.chars().all(is_literal) => text.to_owned(),
        Ok(text) if text.chars().all(is_literal_in_quotes) => format!("\"{text}\""),
        _ => {
            let mut word = "$'".to_owned();
            for &byte in bytes {
                if byte.is_ascii() && is_literal(char::from(byte)) {
                    word.push(char::from(byte));
                } else {
                    // Octal, because a hexadecimal escape has no fixed length in every shell. Writing to a
                    // string cannot fail.
                    let _ = write!(word, "\\{byte:03o}");
                }
            }
            word + "'"
        }
    }
}

/// Formats a path as one word of a shell command, which no program takes for a flag.
pub fn shell_path(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes();
    if bytes.starts_with(b"-") { shell_word([b"./", bytes].concat()) } else { shell_word(bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn ordinary_text_stays_readable() {
        let words = ["carts/7", "Köln", "", "a b;c", "it's"].map(shell_word);
        assert_eq!(words, ["carts/7", "Köln", "\"\"", "\"a b;c\"", "$'it\\047s'"]);
        assert_eq!(shell_path(Path::new("-data")), "./-data");
    }

    #[test]
    fn a_shell_reads_each_word_as_the_original_text() {
        let mut texts: Vec<Vec<u8>> =
            (1..=255).flat_map(|byte| [vec![byte], vec![b'a', byte, b'1']]).collect();
        texts.extend(["", "$HOME", "a'; echo b; '", "{a,b}", "\u{202e}a", "“a”"].map(Vec::from));
        let words: Vec<String> = texts.iter().map(shell_word).collect();
        assert!(!words.concat().contains(|c: char| c.is_control() || c == '\u{202e}'));
        let print = |arguments: String| {
            Command::new("bash").arg("-c").arg(format!("printf '%s\\0' {arguments}")).output().unwrap().stdout
        };
        assert_eq!(print(words.join(" ")), [texts.join(&0), vec![0]].concat());
        let enclosed = print(format!("'{}'", words.join(" ")));
        assert_eq!(enclosed.iter().position(|byte| *byte == 0), Some(enclosed.len() - 1), "it is one word");
    }
}
