//! Encodes a value while its parts arrive in the order of a text, without a tree.
//!
//! A *child* is an element of a list, or the value of an object's member. These calls build `{"a": 7}`:
//!
//! ```text
//! let object = builder.begin_object();
//! builder.name("a");
//! let child = builder.begin_child();
//! builder.int(7);
//! builder.end_child(child);
//! builder.end_object(object);
//! ```
//!
//! Invariant: [`Builder::finish`] validates the encoding, so no sequence of calls yields a malformed value.

use super::{Data, INT, LIST, OBJECT, STRING, Value, ValueError, View, put, put_len, put_slice, take_slice};

/// A value under construction.
#[derive(Debug, Default)]
pub struct Builder {
    out: Vec<u8>,
    /// Where each member of the open objects starts.
    member_starts: Vec<usize>,
}

/// The start of a part of a [`Builder`].
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    /// The offset of its first byte.
    start: usize,
    /// The length of [`Builder::member_starts`] when it began.
    earlier_members: usize,
}

impl Builder {
    fn begin(&mut self, first_byte: u8) -> Mark {
        let mark = Mark { start: self.out.len(), earlier_members: self.member_starts.len() };
        self.out.push(first_byte);
        mark
    }

    /// Writes a whole value.
    pub fn data(&mut self, data: &Data) {
        put(&mut self.out, data);
    }

    /// Writes a string.
    pub fn string(&mut self, text: &str) {
        self.out.push(STRING);
        self.out.extend_from_slice(text.as_bytes());
    }

    /// Writes an integer.
    pub fn int(&mut self, i: i128) {
        // The canonical encoding leaves out the leading bytes that only repeat the sign. One sign bit must
        // stay.
        let sign_bits = if i < 0 { i.leading_ones() } else { i.leading_zeros() };
        let redundant_bytes = usize::try_from((sign_bits - 1) / 8).unwrap_or(0);
        self.out.push(INT);
        self.out.extend_from_slice(&i.to_be_bytes()[redundant_bytes..]);
    }

    /// Begins a list. Its elements follow as children.
    pub fn begin_list(&mut self) {
        self.out.push(LIST);
    }

    /// Begins an object. Each member follows as a name and a child.
    pub fn begin_object(&mut self) -> Mark {
        self.begin(OBJECT)
    }

    /// Writes the name of a member.
    pub fn name(&mut self, name: &str) {
        self.member_starts.push(self.out.len());
        put_slice(&mut self.out, name.as_bytes());
    }

    /// Ends an object, and sorts its members. Of those with the same name, the last one stays.
    pub fn end_object(&mut self, object: Mark) {
        let starts = &self.member_starts[object.earlier_members..];
        let is_canonical = starts.is_sorted_by(|a, b| self.name_at(*a) < self.name_at(*b));
        if !is_canonical {
            self.sort_members(object);
        }
        self.member_starts.truncate(object.earlier_members);
    }

    /// The name of the member that starts at this offset.
    fn name_at(&self, start: usize) -> &[u8] {
        take_slice(&mut &self.out[start..]).unwrap_or_default()
    }

    /// Rewrites the members of the innermost open object in the order of their names, without duplicates.
    fn sort_members(&mut self, object: Mark) {
        let starts = &self.member_starts[object.earlier_members..];
        // Each member ends where the next one starts.
        let ends = starts.iter().skip(1).copied().chain([self.out.len()]);
        let mut members: Vec<_> =
            starts.iter().zip(ends).map(|(&start, end)| (self.name_at(start), start..end)).collect();
        // The sort is stable and `dedup_by_key` keeps the first of equal names, so reversing makes the last
        // one stay.
        members.reverse();
        members.sort_by_key(|(name, _)| *name);
        members.dedup_by_key(|(name, _)| *name);
        let mut sorted = Vec::with_capacity(self.out.len() - object.start);
        for (_, range) in members {
            sorted.extend_from_slice(&self.out[range]);
        }
        // The object's tag stays.
        self.out.truncate(object.start + 1);
        self.out.append(&mut sorted);
    }

    /// Begins an element of a list, or the value of a member. It reserves one byte for the length, which is
    /// not known yet.
    pub fn begin_child(&mut self) -> Mark {
        self.begin(0)
    }

    /// Ends a child, and puts its length before it.
    pub fn end_child(&mut self, child: Mark) {
        let length = self.out.len() - child.start - 1;
        // A length below 0x80 fits into the reserved byte.
        if let Ok(short @ ..0x80) = u8::try_from(length) {
            self.out[child.start] = short;
        } else {
            let mut prefix = Vec::new();
            put_len(&mut prefix, length);
            self.out.splice(child.start..=child.start, prefix);
        }
    }

    /// The object that was ended last.
    pub fn view(&self, object: Mark) -> View<'_> {
        View::of(&self.out[object.start..])
    }

    /// Removes everything from a mark on.
    pub fn truncate(&mut self, mark: Mark) {
        self.out.truncate(mark.start);
        self.member_starts.truncate(mark.earlier_members);
    }

    /// The value, unless it is incomplete or too deep.
    pub fn finish(self) -> Result<Value, ValueError> {
        Value::try_from_bytes(&self.out)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::data;
    use super::*;
    use proptest::prelude::*;

    fn child(builder: &mut Builder, data: &Data) {
        let mark = builder.begin_child();
        build(builder, data);
        builder.end_child(mark);
    }

    /// Gives the members in descending order, each after another value with its name.
    fn build(builder: &mut Builder, data: &Data) {
        if let Data::List(elements) = data {
            builder.begin_list();
            elements.iter().for_each(|element| child(builder, element));
        } else if let Data::Object(members) = data {
            let object = builder.begin_object();
            for (name, member) in members.iter().rev() {
                for value in [&Data::Null, member] {
                    builder.name(name);
                    child(builder, value);
                }
            }
            builder.end_object(object);
        } else {
            builder.data(data);
        }
    }

    proptest! {
        #[test]
        fn a_built_value_is_canonical(d in data(), i: i128, shift in 0..128u32) {
            let mut builder = Builder::default();
            build(&mut builder, &d);
            prop_assert_eq!(builder.finish(), Ok(Value::encode(&d)));
            let mut builder = Builder::default();
            builder.int(i >> shift);
            prop_assert_eq!(builder.finish(), Ok(Value::encode(&Data::Int((i >> shift).into()))));
        }
    }
}
