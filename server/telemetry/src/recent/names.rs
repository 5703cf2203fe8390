//! The names of keys and collections as reports show them, and who may see them.

use store::Key;

/// Longer names are truncated for display.
const SHOWN_BYTES_MAX: usize = 96;
const TRUNCATION_MARK: char = '…';

/// What a report shows of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shown<'a> {
    /// All of it.
    Whole(&'a str),
    /// A text that stands for any name with this prefix, because the name is too long or is not UTF-8.
    Prefix(&'a str),
}

impl<'a> Shown<'a> {
    /// Interprets a text from `shown`, which is exact up to its first replacement character or its truncation
    /// mark.
    fn of(text: &'a str) -> Shown<'a> {
        let exact = text.split_once(char::REPLACEMENT_CHARACTER).map(|(start, _)| start);
        exact.or(text.strip_suffix(TRUNCATION_MARK)).map_or(Shown::Whole(text), Shown::Prefix)
    }

    /// The bytes with which the name starts.
    pub fn start(self) -> &'a [u8] {
        let (Shown::Whole(text) | Shown::Prefix(text)) = self;
        text.as_bytes()
    }
}

/// A name that a report would reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name<'a> {
    /// That of a plain key.
    Key(Shown<'a>),
    /// That of a collection.
    Collection(Shown<'a>),
    /// Those of a collection and of a key in it.
    KeyIn(Shown<'a>, Shown<'a>),
}

impl<'a> Name<'a> {
    pub(super) fn key(key: &'a str) -> Name<'a> {
        Name::Key(Shown::of(key))
    }

    pub(super) fn collection(name: &'a str) -> Name<'a> {
        Name::Collection(Shown::of(name))
    }

    pub(super) fn key_in(collection: &'a str, key: &'a str) -> Name<'a> {
        Name::KeyIn(Shown::of(collection), Shown::of(key))
    }
}

/// Whether a reader may learn a name.
pub type NameFilter<'a> = &'a dyn Fn(Name<'_>) -> bool;

/// A name as text of a bounded length.
pub(super) fn shown(name: &Key) -> String {
    let text = String::from_utf8_lossy(name.as_bytes());
    if text.len() <= SHOWN_BYTES_MAX {
        return text.into_owned();
    }
    format!("{}{TRUNCATION_MARK}", &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_not_shown_exactly_stands_for_a_prefix() {
        let long = "k".repeat(SHOWN_BYTES_MAX + 1);
        assert_eq!(Shown::of(&shown(&Key::new(b"job/7"))), Shown::Whole("job/7"));
        assert_eq!(Shown::of(&shown(&Key::new(b"job/\x80secret"))), Shown::Prefix("job/"));
        assert_eq!(Shown::of(&shown(&Key::new(long.as_bytes()))), Shown::Prefix(&long[1..]));
    }
}
