//! Estimates the memory that parsing a JSON text would take, so that a request can be refused beforehand.
//!
//! `[0,0,0]` takes two bytes per element as text and over sixty as a tree; an object takes a whole B-tree
//! node. The scan looks only at brackets, commas, colons and quotation marks, and builds nothing. It does not
//! validate: a parser stops at the first error, and up to there both see the same structure.

/// The deepest nesting of arrays and objects that any parser of requests accepts: the deepest value, and an
/// envelope around it.
pub const DEPTH_MAX: usize = 128 + 8;
/// Shorter texts need no scan: they parse to a few hundred kilobytes at most.
pub const SCANNED_BYTES_MIN: usize = 1 << 10;

// Each estimate covers the parsed tree and one typed tree that is converted from it.
const ARRAY_BYTES: usize = 288;
const OBJECT_BYTES: usize = 1024;
const ELEMENT_BYTES: usize = 128;
const MEMBER_BYTES: usize = 128;

/// An array of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Array<'a> {
    /// The name of the member that it is the value of, with escapes left as they are; empty if there is none.
    pub name: &'a [u8],
    /// How many arrays and objects are around it.
    pub depth: usize,
    /// Its length.
    pub elements: usize,
}

/// The memory for the trees of a text, and the length of the longest array for which `is_limited` holds. Both
/// are 0 for a text that is too short to be scanned.
pub fn measure(text: &[u8], is_limited: impl Fn(&Array<'_>) -> bool) -> (usize, usize) {
    if text.len() < SCANNED_BYTES_MIN {
        return (0, 0);
    }
    let mut longest = 0;
    let tree_bytes = tree_bytes(text, |array| {
        if is_limited(&array) {
            longest = longest.max(array.elements);
        }
    });
    (tree_bytes, longest)
}

/// Estimates the memory for the trees of `text`, without the contents of strings. `on_array` sees each array
/// that is not empty.
pub fn tree_bytes<'a>(text: &'a [u8], mut on_array: impl FnMut(Array<'a>)) -> usize {
    let mut open: Vec<Array<'a>> = Vec::new();
    let (mut bytes, mut at) = (0usize, 0);
    // The last token's first byte, and the last string.
    let (mut previous, mut string): (u8, &[u8]) = (0, &[]);
    while let Some(&byte) = text.get(at) {
        at += 1;
        let added = match byte {
            b' ' | b'\t' | b'\n' | b'\r' => continue,
            b'"' => {
                string = string_at(text, at);
                at += string.len() + 1;
                0
            }
            // No parser goes deeper.
            b'[' | b'{' if open.len() > DEPTH_MAX => break,
            b'[' | b'{' => {
                let name = if previous == b':' { string } else { &[] };
                open.push(Array { name, depth: open.len(), elements: 1 });
                0
            }
            b']' | b'}' => {
                open.pop().filter(|_| byte == b']' && previous != b'[').into_iter().for_each(&mut on_array);
                0
            }
            b',' => {
                open.last_mut().into_iter().for_each(|container| container.elements += 1);
                ELEMENT_BYTES
            }
            b':' => MEMBER_BYTES,
            _ => 0,
        };
        // A container allocates when it gets its first child.
        let container = match previous {
            b'[' if byte != b']' => ARRAY_BYTES,
            b'{' if byte != b'}' => OBJECT_BYTES,
            _ => 0,
        };
        bytes = bytes.saturating_add(added + container);
        previous = byte;
    }
    bytes
}

/// The contents of the string that begins at `start`, after its quotation mark.
fn string_at(text: &[u8], start: usize) -> &[u8] {
    let mut end = start;
    while let Some(&byte) = text.get(end) {
        match byte {
            b'"' => return &text[start..end],
            b'\\' => end += 2,
            _ => end += 1,
        }
    }
    &text[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_are_reported_with_their_name_depth_and_length() {
        let mut arrays = Vec::new();
        tree_bytes(br#"[ {"a" : [1, "x,y", [ ]], "b\"[": [{}]}, 2]"#, |a| {
            arrays.push((a.name, a.depth, a.elements))
        });
        assert_eq!(arrays, [(&b"a"[..], 2, 3), (&br#"b\"["#[..], 2, 1), (&b""[..], 0, 2)]);
    }

    #[test]
    fn strings_and_empty_containers_cost_nothing_and_unclosed_containers_count() {
        for text in [r#""[1,2,{\"a\":3}]""#, "[ ]", "{}", "\"\\"] {
            assert_eq!(tree_bytes(text.as_bytes(), drop), 0, "{text}");
        }
        assert_eq!(
            tree_bytes(br#"[{"a":1,"#, drop),
            ARRAY_BYTES + OBJECT_BYTES + MEMBER_BYTES + ELEMENT_BYTES
        );
    }
}
