//! Reads and builds lists and objects without a [`super::Data`] tree.
//!
//! A tree takes up to 200 times the bytes of the encoding (an object with one member is a whole B-tree node),
//! so code that handles clients' values walks the encoding instead.
//!
//! An encoding is a type tag of one byte, followed by the content. Each element of a list is preceded by its
//! length, as are the name and the value of each member of an object. So `{"a": [7]}` is
//! `OBJECT 1 'a' 4 LIST 2 INT 7`. `take_slice` removes one such part from the front of a slice. Since a
//! [`Value`] is always valid, it fails here only at the end of the slice.

use super::{
    BYTES, DEPTH_MAX, DOUBLE, FALSE, INT, LIST, OBJECT, STRING, TRUE, Value, ValueError, put_len, take_slice,
};
use num_bigint::BigInt;
use std::collections::BTreeMap;

/// The top level of a value. Strings, bytes and nested values are borrowed from the encoding.
#[derive(Clone, Debug)]
pub enum View<'a> {
    /// JSON null.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer of any size.
    Int(BigInt),
    /// A double.
    Double(f64),
    /// A string.
    String(&'a str),
    /// Bytes.
    Bytes(&'a [u8]),
    /// A list.
    List(Elements<'a>),
    /// An object.
    Object(ObjectMembers<'a>),
}

/// Like [`View`], for code that only copies strings and prints numbers. It checks no UTF-8 and allocates
/// nothing.
#[derive(Clone, Debug)]
pub enum RawView<'a> {
    /// JSON null.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer that fits into 64 bits.
    Int(i64),
    /// Any other integer, in big-endian two's complement.
    LargeInt(&'a [u8]),
    /// A double.
    Double(f64),
    /// The UTF-8 of a string.
    String(&'a [u8]),
    /// Bytes.
    Bytes(&'a [u8]),
    /// A list.
    List(Elements<'a>),
    /// An object.
    Object(ObjectMembers<'a>),
}

/// An iterator over the elements of a list. It holds the encoding of those that remain.
#[derive(Clone, Debug)]
pub struct Elements<'a>(&'a [u8]);

/// An iterator over the members of an object, sorted by name. It holds the encoding of those that remain.
#[derive(Clone, Debug)]
pub struct ObjectMembers<'a>(&'a [u8]);

/// How many containers and children a value has, at all levels together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// Elements of lists.
    pub elements: usize,
    /// Objects that have at least one member.
    pub objects: usize,
    /// Members of objects.
    pub members: usize,
    /// The deepest nesting of lists and objects; 0 for a scalar.
    pub depth: usize,
}

impl<'a> RawView<'a> {
    /// `encoding` is a [`Value`] or a part of one, so it is known to be valid.
    #[inline]
    pub(super) fn of(encoding: &'a [u8]) -> RawView<'a> {
        let Some((&kind, rest)) = encoding.split_first() else { return RawView::Null };
        match kind {
            FALSE | TRUE => RawView::Bool(kind == TRUE),
            INT if rest.len() > size_of::<i64>() => RawView::LargeInt(rest),
            INT => {
                // The bytes are big-endian two's complement. A negative number starts from all ones, which
                // extends its sign.
                let sign: i64 = if matches!(rest, [0x80..=0xff, ..]) { -1 } else { 0 };
                RawView::Int(rest.iter().fold(sign, |high, &byte| (high << 8) | i64::from(byte)))
            }
            DOUBLE => RawView::Double(f64::from_be_bytes(rest.try_into().unwrap_or([0; 8]))),
            STRING => RawView::String(rest),
            BYTES => RawView::Bytes(rest),
            LIST => RawView::List(Elements(rest)),
            OBJECT => RawView::Object(ObjectMembers(rest)),
            _ => RawView::Null,
        }
    }
}

impl<'a> View<'a> {
    /// `encoding` is a [`Value`] or a part of one, so it is known to be valid.
    pub(crate) fn of(encoding: &'a [u8]) -> View<'a> {
        match RawView::of(encoding) {
            RawView::Null => View::Null,
            RawView::Bool(b) => View::Bool(b),
            RawView::Int(i) => View::Int(BigInt::from(i)),
            RawView::LargeInt(bytes) => View::Int(BigInt::from_signed_bytes_be(bytes)),
            RawView::Double(d) => View::Double(d),
            RawView::String(text) => View::String(core::str::from_utf8(text).unwrap_or_default()),
            RawView::Bytes(bytes) => View::Bytes(bytes),
            RawView::List(elements) => View::List(elements),
            RawView::Object(members) => View::Object(members),
        }
    }
}

impl<'a> Elements<'a> {
    /// Takes the next element.
    #[inline]
    pub fn next_raw(&mut self) -> Option<RawView<'a>> {
        take_slice(&mut self.0).ok().map(RawView::of)
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = View<'a>;

    fn next(&mut self) -> Option<View<'a>> {
        take_slice(&mut self.0).ok().map(View::of)
    }

    /// Skips the elements without decoding them.
    fn count(mut self) -> usize {
        core::iter::from_fn(|| take_slice(&mut self.0).ok()).count()
    }
}

impl<'a> Iterator for ObjectMembers<'a> {
    type Item = (&'a str, View<'a>);

    fn next(&mut self) -> Option<(&'a str, View<'a>)> {
        let name = core::str::from_utf8(take_slice(&mut self.0).ok()?).ok()?;
        Some((name, View::of(take_slice(&mut self.0).ok()?)))
    }
}

impl<'a> ObjectMembers<'a> {
    /// Takes the next member, with the UTF-8 of its name.
    #[inline]
    pub fn next_raw(&mut self) -> Option<(&'a [u8], RawView<'a>)> {
        let name = take_slice(&mut self.0).ok()?;
        Some((name, RawView::of(take_slice(&mut self.0).ok()?)))
    }

    /// The member with this name. The others are skipped without being decoded.
    pub fn get(&self, name: &str) -> Option<View<'a>> {
        let mut rest = self.0;
        loop {
            let (found, encoding) = (take_slice(&mut rest).ok()?, take_slice(&mut rest).ok()?);
            if found == name.as_bytes() {
                return Some(View::of(encoding));
            }
        }
    }
}

impl Shape {
    /// Counts a value that is inside `level` containers.
    fn add(&mut self, encoding: &[u8], level: usize) {
        let Some((&kind, mut rest)) = encoding.split_first() else { return };
        if kind != LIST && kind != OBJECT {
            return;
        }
        self.depth = self.depth.max(level + 1);
        if kind == LIST {
            while let Ok(element) = take_slice(&mut rest) {
                self.elements += 1;
                self.add(element, level + 1);
            }
            return;
        }
        if !rest.is_empty() {
            self.objects += 1;
        }
        while let Ok(_name) = take_slice(&mut rest) {
            self.members += 1;
            self.add(take_slice(&mut rest).unwrap_or_default(), level + 1);
        }
    }
}

impl Value {
    /// The top level of the value.
    pub fn view(&self) -> View<'_> {
        View::of(self.as_bytes())
    }

    /// The top level of the value, as a [`RawView`].
    pub fn raw_view(&self) -> RawView<'_> {
        RawView::of(self.as_bytes())
    }

    /// Counts the parts of the value without allocating.
    pub fn shape(&self) -> Shape {
        let mut shape = Shape::default();
        shape.add(self.as_bytes(), 0);
        shape
    }

    /// Builds a list, converting one element at a time.
    ///
    /// # Errors
    ///
    /// The first error of `convert`, or [`ValueError::TooDeep`].
    pub fn try_list<T, E: From<ValueError>>(
        elements: Vec<T>,
        mut convert: impl FnMut(T) -> Result<Value, E>,
    ) -> Result<Value, E> {
        let mut out = vec![LIST];
        for element in elements {
            put_child(&mut out, &convert(element)?)?;
        }
        Ok(Value(out.into()))
    }

    /// Builds an object, converting one member at a time.
    ///
    /// # Errors
    ///
    /// The first error of `convert`, or [`ValueError::TooDeep`].
    pub fn try_object<T, E: From<ValueError>>(
        members: BTreeMap<String, T>,
        mut convert: impl FnMut(T) -> Result<Value, E>,
    ) -> Result<Value, E> {
        let mut out = vec![OBJECT];
        for (name, member) in members {
            put_len(&mut out, name.len());
            out.extend_from_slice(name.as_bytes());
            put_child(&mut out, &convert(member)?)?;
        }
        Ok(Value(out.into()))
    }
}

/// Appends a nested value with its length, unless one more level would make it too deep.
fn put_child(out: &mut Vec<u8>, child: &Value) -> Result<(), ValueError> {
    // Each level takes at least two bytes, so the depth of a short child need not be measured.
    let may_be_too_deep = child.as_bytes().len() > DEPTH_MAX && child.shape().depth >= DEPTH_MAX;
    if may_be_too_deep {
        // This applies the exact limit to the child, as a value inside one container.
        super::check(child.as_bytes(), 1)?;
    }
    put_len(out, child.as_bytes().len());
    out.extend_from_slice(child.as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::Data;
    use super::super::tests::data;
    use super::*;
    use proptest::prelude::*;

    fn tree(view: View<'_>) -> Data {
        match view {
            View::Null => Data::Null,
            View::Bool(b) => Data::Bool(b),
            View::Int(i) => Data::Int(i),
            View::Double(d) => Data::Double(d),
            View::String(s) => Data::String(s.to_owned()),
            View::Bytes(b) => Data::Bytes(b.to_vec()),
            View::List(elements) => Data::List(elements.map(tree).collect()),
            View::Object(members) => Data::Object(members.map(|(n, v)| (n.to_owned(), tree(v))).collect()),
        }
    }

    fn build(data: Data) -> Result<Value, ValueError> {
        if let Data::List(elements) = data {
            Value::try_list(elements, build)
        } else if let Data::Object(members) = data {
            Value::try_object(members, build)
        } else {
            Ok(Value::encode(&data))
        }
    }

    proptest! {
        #[test]
        fn views_and_builders_agree_with_the_tree(d in data()) {
            let value = Value::encode(&d);
            prop_assert_eq!(tree(value.view()), d.clone());
            prop_assert_eq!(build(d), Ok(value));
        }
    }

    #[test]
    fn builders_enforce_the_depth_limit() {
        let nested = |levels| build((0..levels).fold(Data::Null, |d, _| Data::List(vec![d])));
        assert_eq!(nested(DEPTH_MAX).map(|v| v.shape().depth), Ok(DEPTH_MAX));
        assert_eq!(nested(DEPTH_MAX + 1), Err(ValueError::TooDeep));
    }

    #[test]
    fn the_shape_counts_every_level() {
        let object = Data::Object([("a".to_owned(), Data::List(vec![Data::Null]))].into());
        let list = Value::encode(&Data::List(vec![object, Data::Object(BTreeMap::new())]));
        assert_eq!(list.shape(), Shape { elements: 3, objects: 1, members: 1, depth: 3 });
    }
}
