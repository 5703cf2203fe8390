//! Encodes a value while its JSON text is parsed, without a tree.

use super::{BYTES_KEY, HEX_KEY, NUMBER_KEY, number};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use core::fmt;
use num_bigint::BigInt;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use store::value::{Builder, View};
use store::{Data, Value};

/// Reads a value for [`super::read_with`]. The inner error is for JSON that is well-formed, but no value.
#[derive(Debug)]
pub struct ValueSeed;

impl<'de> DeserializeSeed<'de> for ValueSeed {
    type Value = Result<Value, String>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        let mut encoder = Encoder::default();
        from.deserialize_any(&mut encoder)?;
        Ok(match encoder.error {
            Some(error) => Err(error),
            None => encoder.builder.finish().map_err(|e| e.to_string()),
        })
    }
}

#[derive(Default)]
struct Encoder {
    builder: Builder,
    /// The first error. The rest of the text is still read, because its caller may need what follows.
    error: Option<String>,
}

impl Encoder {
    fn put(&mut self, data: Result<Data, String>) {
        let data = data.unwrap_or_else(|error| {
            self.error.get_or_insert(error);
            Data::Null
        });
        self.builder.data(&data);
    }
}

/// The bytes or the integer that an object stands for, if it does.
fn tagged(object: View<'_>) -> Option<Result<Data, String>> {
    let View::Object(mut members) = object else { return None };
    match (members.next()?, members.next()) {
        ((BYTES_KEY, View::String(text)), None) => {
            Some(STANDARD.decode(text).map(Data::Bytes).map_err(|e| format!("{BYTES_KEY}: {e}")))
        }
        ((HEX_KEY, View::String(text)), None) => {
            let i = BigInt::parse_bytes(text.as_bytes(), 16);
            Some(i.map(Data::Int).ok_or_else(|| format!("{HEX_KEY}: not a hexadecimal number")))
        }
        _ => None,
    }
}

impl<'de> Visitor<'de> for &mut Encoder {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.builder.data(&Data::Null);
        Ok(())
    }

    fn visit_bool<E>(self, b: bool) -> Result<(), E> {
        self.builder.data(&Data::Bool(b));
        Ok(())
    }

    fn visit_i64<E>(self, i: i64) -> Result<(), E> {
        self.builder.int(i.into());
        Ok(())
    }

    fn visit_u64<E>(self, i: u64) -> Result<(), E> {
        self.builder.int(i.into());
        Ok(())
    }

    fn visit_str<E>(self, text: &str) -> Result<(), E> {
        self.builder.string(text);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.builder.begin_list();
        while elements.next_element_seed(Child(&mut *self))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (object, mut last) = (self.builder.begin_object(), None);
        while let Some(kind) = members.next_key_seed(Name(&mut self.builder))? {
            if kind == NameKind::Number && last.is_none() {
                // This is a number and no object, so what was written of the object is taken back.
                self.builder.truncate(object);
                self.put(number(&members.next_value::<String>()?));
                return Ok(());
            }
            members.next_value_seed(Child(&mut *self))?;
            last = Some(kind);
        }
        self.builder.end_object(object);
        if last == Some(NameKind::Tag)
            && let Some(data) = tagged(self.builder.view(object))
        {
            self.builder.truncate(object);
            self.put(data);
        }
        Ok(())
    }
}

/// Reads an element of a list, or the value of a member.
struct Child<'a>(&'a mut Encoder);

impl<'de> DeserializeSeed<'de> for Child<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        let child = self.0.builder.begin_child();
        from.deserialize_any(&mut *self.0)?;
        self.0.builder.end_child(child);
        Ok(())
    }
}

/// Reads the name of a member.
struct Name<'a>(&'a mut Builder);

#[derive(PartialEq)]
enum NameKind {
    Plain,
    /// `NUMBER_KEY`, under which `serde_json` passes a number as an object.
    Number,
    /// `$bytes` or `$hex`. An object with only such a member stands for bytes or an integer.
    Tag,
}

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = NameKind;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<NameKind, D::Error> {
        from.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = NameKind;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<NameKind, E> {
        self.0.name(name);
        Ok(match name {
            NUMBER_KEY => NameKind::Number,
            BYTES_KEY | HEX_KEY => NameKind::Tag,
            _ => NameKind::Plain,
        })
    }
}
