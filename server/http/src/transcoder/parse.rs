//! Parses the JSON text of a request. Each `kvnode.v1.Value`, which may be large, goes straight into its
//! stored encoding, so only the messages around the values become a tree of JSON.
//!
//! For example, `{"key": "a", "value": [1, 2]}` becomes the tree `{"key": "a", "value": 0}`, where 0 is the
//! position of the encoded list in `Parsed::values`.

use crate::transcoder::VALUE;
use core::fmt;
use formats::json::{NUMBER_KEY, ValueSeed};
use prost_reflect::{FieldDescriptor, MessageDescriptor};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value as Json};

/// The values of a request, or why they are invalid.
pub(super) type Values = Vec<Result<store::Value, String>>;

/// The JSON of a message.
#[derive(Debug)]
pub struct Parsed {
    /// Where a `kvnode.v1.Value` belongs, it has a position in `values`.
    pub(super) json: Json,
    pub(super) values: Values,
}

/// For an API without values.
impl From<Json> for Parsed {
    fn from(json: Json) -> Parsed {
        Parsed { json, values: Values::new() }
    }
}

impl Parsed {
    /// Parses the text of a message of this kind. It fails only if the text is not JSON.
    pub fn of(kind: &MessageDescriptor, text: &str) -> Result<Parsed, String> {
        let mut values = Values::new();
        let json = formats::json::read_with(text, Seed(Expected::Message(kind.clone()), &mut values))?;
        Ok(Parsed { json, values })
    }
}

/// The field with either of its two names.
pub(super) fn field_named(kind: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    kind.get_field_by_name(name).or_else(|| kind.get_field_by_json_name(name))
}

/// What belongs at a place of the text: one message of a kind, or a list or map of them. If something else is
/// there, the conversion to protobuf reports that later.
enum Expected {
    Message(MessageDescriptor),
    List(MessageDescriptor),
    Map(MessageDescriptor),
}

impl Expected {
    /// What belongs in the member with this name. `None` if the member is unknown or holds no messages, so
    /// that it can contain no value.
    fn member(&self, name: &str) -> Option<Expected> {
        let field = match self {
            Expected::Message(kind) => field_named(kind, name)?,
            Expected::Map(kind) => return Some(Expected::Message(kind.clone())),
            Expected::List(_) => return None,
        };
        let kind = field.kind().as_message()?.clone();
        if field.is_map() {
            kind.map_entry_value_field().kind().as_message().cloned().map(Expected::Map)
        } else if field.is_list() {
            Some(Expected::List(kind))
        } else {
            Some(Expected::Message(kind))
        }
    }
}

/// Parses one place of the text, and adds the values that it finds to the list.
struct Seed<'a>(Expected, &'a mut Values);

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Json, D::Error> {
        if !matches!(&self.0, Expected::Message(kind) if kind.full_name() == VALUE) {
            return from.deserialize_any(self);
        }
        self.1.push(ValueSeed.deserialize(from)?);
        Ok(Json::from(self.1.len() - 1))
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, b: bool) -> Result<Json, E> {
        Ok(b.into())
    }

    fn visit_i64<E>(self, i: i64) -> Result<Json, E> {
        Ok(i.into())
    }

    fn visit_u64<E>(self, i: u64) -> Result<Json, E> {
        Ok(i.into())
    }

    fn visit_str<E>(self, text: &str) -> Result<Json, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Json, A::Error> {
        let mut all: Vec<Json> = Vec::new();
        while let Some(element) = match &self.0 {
            Expected::List(kind) => {
                elements.next_element_seed(Seed(Expected::Message(kind.clone()), &mut *self.1))?
            }
            Expected::Message(_) | Expected::Map(_) => elements.next_element()?,
        } {
            all.push(element);
        }
        Ok(Json::Array(all))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Json, A::Error> {
        let mut all = Map::new();
        while let Some(name) = members.next_key::<String>()? {
            if all.is_empty() && name == NUMBER_KEY {
                // This is how `serde_json` passes a number. A message, list or map is expected here, so any
                // number is invalid, and its digits do not matter.
                return members.next_value::<IgnoredAny>().map(|_| Json::from(0));
            }
            let member: Json = match self.0.member(&name) {
                Some(expected) => members.next_value_seed(Seed(expected, &mut *self.1))?,
                None => members.next_value()?,
            };
            all.insert(name, member);
        }
        Ok(Json::Object(all))
    }
}
