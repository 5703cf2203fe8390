//! The value of an instance's key: its health check, tags and metadata.
//!
//! The value is an object `{"check": URL, "tags": [..], "meta": {..}}`. Empty `tags` and `meta` are left out.

use super::records::REGISTRY;
use std::collections::BTreeMap;
use store::{Data, Value};

/// A larger value counts as an instance without details.
pub const DETAILS_BYTES_MAX: usize = 32 << 10;
/// Consul has the same limits on metadata.
const META_NAME_BYTES_MAX: usize = 128;
const META_VALUE_BYTES_MAX: usize = 512;

/// What an instance publishes besides its address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    /// The URL of its health check; empty if it has none.
    pub check: String,
    /// Labels by which clients select instances.
    pub tags: Vec<String>,
    /// Named values for clients.
    pub meta: BTreeMap<String, String>,
    /// Whether the ring wrote this key for an instance in the registry. The value then has the member
    /// `"source": "kvnode/registry"`.
    pub is_copy: bool,
}

impl Details {
    /// Reads any value. Parts that have another type than expected are ignored.
    pub fn from_value(value: &Value) -> Details {
        let data = (value.as_bytes().len() <= DETAILS_BYTES_MAX).then(|| value.decode());
        let Some(Data::Object(mut members)) = data else { return Details::default() };
        let text = |data| if let Data::String(text) = data { Some(text) } else { None };
        let check = members.remove("check").and_then(text).unwrap_or_default();
        let is_copy = members.remove("source").and_then(text).is_some_and(|source| source == REGISTRY);
        let mut details = Details { check, is_copy, ..Details::default() };
        if let Some(Data::List(tags)) = members.remove("tags") {
            details.tags = tags.into_iter().filter_map(text).collect();
        }
        if let Some(Data::Object(meta)) = members.remove("meta") {
            details.meta = meta.into_iter().filter_map(|(name, value)| Some((name, text(value)?))).collect();
        }
        details
    }

    /// The value to store.
    pub fn to_value(&self) -> Value {
        let text = |text: &String| Data::String(text.clone());
        let mut members = BTreeMap::from([("check".to_owned(), text(&self.check))]);
        if !self.tags.is_empty() {
            members.insert("tags".to_owned(), Data::List(self.tags.iter().map(text).collect()));
        }
        if !self.meta.is_empty() {
            let meta = self.meta.iter().map(|(name, value)| (name.clone(), text(value)));
            members.insert("meta".to_owned(), Data::Object(meta.collect()));
        }
        if self.is_copy {
            members.insert("source".to_owned(), Data::String(REGISTRY.to_owned()));
        }
        Value::encode(&Data::Object(members))
    }

    /// Whether it has this tag. Tags are compared without regard to ASCII case, as DNS requires.
    pub fn has_tag(&self, tag: &[u8]) -> bool {
        self.tags.iter().any(|own| own.as_bytes().eq_ignore_ascii_case(tag))
    }
}

/// Parses a tag: any text without control characters, because tools such as Traefik keep their rules in tags.
pub fn parse_tag(tag: &str) -> Result<String, String> {
    match tag {
        "" => Err("a tag must not be empty".to_owned()),
        _ if tag.contains(char::is_control) => Err("a tag must not contain control characters".to_owned()),
        _ => Ok(tag.to_owned()),
    }
}

/// Parses `NAME=VALUE`.
pub fn parse_meta(pair: &str) -> Result<(String, String), String> {
    let (name, value) = pair.split_once('=').ok_or("it must have the form NAME=VALUE")?;
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if name.is_empty() || name.len() > META_NAME_BYTES_MAX || !name.bytes().all(is_plain) {
        return Err(format!(
            "its name must have 1 to {META_NAME_BYTES_MAX} letters, digits, hyphens or underscores"
        ));
    }
    if value.len() > META_VALUE_BYTES_MAX {
        return Err(format!("its value has {} bytes, and the limit is {META_VALUE_BYTES_MAX}", value.len()));
    }
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::parse;

    #[test]
    fn an_instance_without_tags_has_the_value_of_the_last_release() {
        let released = parse(r#"{"check": "http://x/"}"#).unwrap();
        let details = Details { check: "http://x/".to_owned(), ..Details::default() };
        assert_eq!((Details::from_value(&released), details.to_value()), (details, released));
    }

    #[test]
    fn tags_and_metadata_are_further_members() {
        let value = parse(r#"{"check": "", "tags": ["v2", "Blue"], "meta": {"zone": "a"}}"#).unwrap();
        let details = Details::from_value(&value);
        assert!(details.has_tag(b"blue") && !details.has_tag(b"v"));
        assert_eq!((&*details.meta["zone"], details.to_value()), ("a", value));
    }

    #[test]
    fn foreign_and_oversized_values_have_no_details() {
        let oversized = format!(r#"{{"tags": ["{}"]}}"#, "x".repeat(DETAILS_BYTES_MAX));
        for json in ["1", r#"{"check": 1, "tags": [2], "meta": {"a": []}}"#, r#"{"tags": "a"}"#, &oversized] {
            assert_eq!(Details::from_value(&parse(json).unwrap()), Details::default());
        }
    }

    #[test]
    fn malformed_tags_and_metadata_are_refused() {
        assert_eq!(parse_meta("path=/a=b"), Ok(("path".to_owned(), "/a=b".to_owned())));
        for wrong in ["a", "=b", "a.b=c", &format!("a={}", "x".repeat(513))] {
            assert!(parse_meta(wrong).is_err(), "{wrong}");
        }
        assert!(parse_tag("traefik.http.routers.a.rule=Host(`a`)").is_ok());
        assert!(parse_tag("").is_err() && parse_tag("a\nb").is_err());
    }
}
