//! The options of a peer message, which a later release can extend without a new variant.
//!
//! Peer messages are encoded by position, so a released one can gain no field. Options are a protobuf message
//! inside it, whose fields have tags. A receiver skips the tags that it does not know, and takes the default
//! for those that are missing.
//!
//! Invariants:
//! 1. The default of a new option means what the previous release does without it.
//! 2. A sender that depends on an option first asks for its capability, or has the reply confirm it.
//!
//! Source: `docs/design/compatibility.md`, "Changing a message".

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The first field of every message that is added from protocol 10 on. `Options<()>` has no option yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options<T>(pub T);

#[derive(Serialize, Deserialize)]
#[serde(rename = "Options")]
struct Encoded(Vec<u8>);

impl<T: prost::Message> Serialize for Options<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Encoded(self.0.encode_to_vec()).serialize(serializer)
    }
}

impl<'de, T: prost::Message + Default> Deserialize<'de> for Options<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Encoded(bytes) = Encoded::deserialize(deserializer)?;
        T::decode(bytes.as_slice()).map(Options).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, prost::Message)]
    struct Later {
        #[prost(bool, tag = "1")]
        is_reversed: bool,
        #[prost(string, tag = "2")]
        delimiter: String,
    }

    #[test]
    fn two_releases_read_each_others_options_and_the_fields_after_them() {
        let later = Later { is_reversed: true, delimiter: "/".to_owned() };
        let from_later = postcard::to_vec(&(Options(later.clone()), 7u8)).unwrap();
        assert_eq!(from_later, [5, 0x08, 1, 0x12, 1, b'/', 7]);
        assert_eq!(postcard::from_bytes(&from_later), Ok((Options(later), 7u8)));
        assert_eq!(postcard::from_bytes(&from_later), Ok((Options(()), 7u8)));

        let from_earlier = postcard::to_vec(&(Options(()), 7u8)).unwrap();
        assert_eq!(from_earlier, [0, 7]);
        assert_eq!(postcard::from_bytes(&from_earlier), Ok((Options(Later::default()), 7u8)));
    }

    #[test]
    fn malformed_options_are_an_error() {
        assert!(postcard::from_bytes::<Options<Later>>(&[2, 0x12, 9]).is_err());
    }
}
