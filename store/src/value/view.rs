//! Reads and builds lists and objects without a [`Data`] tree.
//!
//! A tree takes up to 200 times the bytes of the encoding (an object with one member is a whole B-tree node), so code that
//! handles clients' values walks the encoding instead.

use super::{BYTES, DEPTH_MAX, Data, LIST, OBJECT, STRING, Value, ValueError, decode, put_len, take_slice};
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

/// The elements of a list.
#[derive(Clone, Debug)]
pub struct Elements<'a>(&'a [u8]);

/// The members of an object, sorted by name.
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

impl<'a> View<'a> {
    /// `encoding` is a [`Value`] or a part of one, so it is known to be valid.
    pub(crate) fn of(encoding: &'a [u8]) -> View<'a> {
        match encoding.split_first() {
            Some((&STRING, rest)) => View::String(core::str::from_utf8(rest).unwrap_or_default()),
            Some((&BYTES, rest)) => View::Bytes(rest),
            Some((&LIST, rest)) => View::List(Elements(rest)),
            Some((&OBJECT, rest)) => View::Object(ObjectMembers(rest)),
            // The remaining types are scalars that borrow nothing.
            _ => match decode(encoding) {
                Ok(Data::Bool(b)) => View::Bool(b),
                Ok(Data::Int(i)) => View::Int(i),
                Ok(Data::Double(d)) => View::Double(d),
                _ => View::Null,
            },
        }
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
    // Each level takes at least two bytes, so a short child cannot be too deep.
    if child.as_bytes().len() > DEPTH_MAX && child.shape().depth >= DEPTH_MAX {
        super::check(child.as_bytes(), 1)?;
    }
    put_len(out, child.as_bytes().len());
    out.extend_from_slice(child.as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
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
