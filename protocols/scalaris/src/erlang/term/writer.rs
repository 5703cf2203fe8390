//! Encodes terms, in forms that both JInterface 1.6 and current Erlang read.

use super::{
    ATOM_UTF8, BINARY, INTEGER, LARGE_BIG, LARGE_TUPLE, LIST, MAP, NEW_FLOAT, NEW_PID, NIL, SMALL_ATOM_UTF8,
    SMALL_BIG, SMALL_INTEGER, SMALL_TUPLE, STRING, VERSION,
};
use num_bigint::{BigInt, Sign};

/// Appends terms to a buffer. A tuple's or map's header is followed by as many terms as it announces.
#[derive(Clone, Debug, Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    /// Appends bytes that are already encoded.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Writer {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends an atom of at most 255 characters.
    pub fn atom(&mut self, name: &str) -> &mut Writer {
        match u8::try_from(name.len()) {
            Ok(length) => self.raw(&[SMALL_ATOM_UTF8, length]),
            Err(_) => {
                self.raw(&[ATOM_UTF8]).raw(&u16::try_from(name.len()).unwrap_or(u16::MAX).to_be_bytes())
            }
        }
        .raw(name.as_bytes())
    }

    /// Appends an integer.
    pub fn integer(&mut self, integer: impl Copy + TryInto<i32> + Into<BigInt>) -> &mut Writer {
        match integer.try_into() {
            Ok(small) => self.small_integer(small),
            Err(_) => self.big_integer(&integer.into()),
        }
    }

    /// Appends an integer of any size, in its shortest form.
    pub fn big_integer(&mut self, integer: &BigInt) -> &mut Writer {
        if let Ok(small) = i32::try_from(integer) {
            return self.small_integer(small);
        }
        let (sign, digits) = integer.to_bytes_le();
        match u8::try_from(digits.len()) {
            Ok(length) => self.raw(&[SMALL_BIG, length]),
            Err(_) => self.header(LARGE_BIG, digits.len()),
        }
        .raw(&[u8::from(sign == Sign::Minus)])
        .raw(&digits)
    }

    fn small_integer(&mut self, integer: i32) -> &mut Writer {
        match u8::try_from(integer) {
            Ok(byte) => self.raw(&[SMALL_INTEGER, byte]),
            Err(_) => self.raw(&[INTEGER]).raw(&integer.to_be_bytes()),
        }
    }

    /// Appends a float.
    pub fn float(&mut self, float: f64) -> &mut Writer {
        self.raw(&[NEW_FLOAT]).raw(&float.to_be_bytes())
    }

    /// Appends a binary.
    pub fn binary(&mut self, bytes: &[u8]) -> &mut Writer {
        self.header(BINARY, bytes.len()).raw(bytes)
    }

    /// Appends a binary that holds the external term which `write` appends.
    pub fn term_in_binary(&mut self, write: impl FnOnce(&mut Writer)) -> &mut Writer {
        let start = self.header(BINARY, 0).0.len();
        write(self.raw(&[VERSION]));
        let length = length_field(self.0.len() - start);
        self.0[start - length.len()..start].copy_from_slice(&length);
        self
    }

    /// Appends a string: the list of its code points.
    pub fn string(&mut self, text: &str) -> &mut Writer {
        let count = text.chars().count();
        if let Ok(length @ 1..) = u16::try_from(count)
            && text.chars().all(|c| u8::try_from(c).is_ok())
        {
            self.compact_list(length).0.extend(text.chars().filter_map(|c| u8::try_from(c).ok()));
            return self;
        }
        self.list(count, text.chars(), |out, c| _ = out.integer(u32::from(c)))
    }

    /// Appends a list of the `count` elements of `elements`.
    pub fn list<T>(
        &mut self,
        count: usize,
        elements: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Writer, T),
    ) -> &mut Writer {
        self.begin_list(count);
        elements.into_iter().for_each(|element| write(self, element));
        self.nil()
    }

    /// Appends a list of strings.
    pub fn strings(&mut self, texts: &[String]) -> &mut Writer {
        self.list(texts.len(), texts, |out, text| _ = out.string(text))
    }

    /// Begins a list. Its `count` elements and its tail must follow.
    pub fn begin_list(&mut self, count: usize) -> &mut Writer {
        if count == 0 { self } else { self.header(LIST, count) }
    }

    /// Appends the empty list, which is also the tail of a proper list.
    pub fn nil(&mut self) -> &mut Writer {
        self.raw(&[NIL])
    }

    /// Begins a tuple.
    pub fn tuple(&mut self, arity: usize) -> &mut Writer {
        match u8::try_from(arity) {
            Ok(arity) => self.raw(&[SMALL_TUPLE, arity]),
            Err(_) => self.header(LARGE_TUPLE, arity),
        }
    }

    /// Begins a pair whose first element is the atom `tag`.
    pub fn tagged(&mut self, tag: &str) -> &mut Writer {
        self.tuple(2).atom(tag)
    }

    /// Appends a pid of the node with this name and creation.
    pub fn pid(&mut self, node: &str, id: u32, creation: u32) -> &mut Writer {
        self.raw(&[NEW_PID]).atom(node).raw(&id.to_be_bytes()).raw(&[0; 4]).raw(&creation.to_be_bytes())
    }

    pub(super) fn map(&mut self, pairs: usize) -> &mut Writer {
        self.header(MAP, pairs)
    }

    /// Begins a list whose `length` elements follow as single bytes.
    pub(super) fn compact_list(&mut self, length: u16) -> &mut Writer {
        self.raw(&[STRING]).raw(&length.to_be_bytes())
    }

    fn header(&mut self, tag: u8, length: usize) -> &mut Writer {
        self.raw(&[tag]).raw(&length_field(length))
    }
}

/// The limits on frames and responses keep every length far below 2^32.
fn length_field(length: usize) -> [u8; 4] {
    u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes()
}
