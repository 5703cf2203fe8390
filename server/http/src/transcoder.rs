//! Converts gRPC calls to and from JSON, using their descriptors. etcd's gateway and the JSON form of `kvnode.v1` share it.
//!
//! Invariants:
//! 1. A response is converted one message level at a time, and its text is reserved before it grows.
//! 2. A stream is converted only as fast as its client reads it.
//!
//! Source: protobuf's "ProtoJSON Format", with the field names of the `.proto` files. The exception is `kvnode.v1.Value`, which is
//! the JSON of `formats::json`.

mod parse;
mod read;
mod response;
mod response_reader;
mod write;

pub use parse::Parsed;
pub use read::InvalidField;
pub use response::StreamFormat;
pub use response_reader::ResponseReader;

use prost::Message;
use prost_reflect::DescriptorPool;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use std::io;

/// The message that is written as plain JSON.
const VALUE: &str = "kvnode.v1.Value";

/// The choices that protobuf's JSON format leaves to an API.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Unknown fields of a request are skipped. Otherwise they are an error.
    pub ignores_unknown_fields: bool,
    /// A response includes the fields that are 0, false or empty.
    pub writes_defaults: bool,
    /// The ends of the full names of fields that a request must not omit, or give as an empty message, each with the error's
    /// text. A member of a `oneof` is never required.
    pub required_fields: &'static [(&'static str, &'static str)],
    /// The full names of fields of bytes that may also be given as a UUID.
    pub uuid_fields: &'static [&'static str],
    /// The full names of messages that have further members in a response.
    pub extended_messages: &'static [(&'static str, ExtraMembers)],
}

/// Computes the further members of a message from its encoding.
pub type ExtraMembers = fn(&[u8]) -> Vec<(&'static str, serde_json::Value)>;

/// Converts the messages of one API. Clones share their state.
#[derive(Clone, Debug)]
pub struct Transcoder {
    descriptors: DescriptorPool,
    /// The same messages with `bytes` in place of nested messages, so that decoding one builds no tree.
    shallow: DescriptorPool,
    options: Options,
}

impl Transcoder {
    /// A transcoder for the messages of an encoded `FileDescriptorSet`.
    pub fn new(descriptors: &[u8], options: Options) -> io::Result<Transcoder> {
        let mut files = FileDescriptorSet::decode(descriptors)?;
        files.file.iter_mut().for_each(|file| file.source_code_info = None);
        let descriptors =
            DescriptorPool::from_file_descriptor_set(files.clone()).map_err(io::Error::other)?;
        files.file.iter_mut().flat_map(|file| &mut file.message_type).for_each(make_shallow);
        let shallow = DescriptorPool::from_file_descriptor_set(files).map_err(io::Error::other)?;
        Ok(Transcoder { descriptors, shallow, options })
    }

    /// The API's services and messages.
    pub fn descriptors(&self) -> &DescriptorPool {
        &self.descriptors
    }
}

/// Turns the fields that hold messages into bytes, which have the same encoding. A map becomes a list of encoded entries.
fn make_shallow(message: &mut DescriptorProto) {
    for field in message.field.iter_mut().filter(|field| field.r#type() == Type::Message) {
        field.set_type(Type::Bytes);
        field.type_name = None;
        // An empty message differs from a missing one, but empty bytes do only if they are optional.
        field.proto3_optional = Some(field.label() != Label::Repeated);
    }
    message.nested_type.iter_mut().for_each(make_shallow);
}

#[cfg(test)]
mod tests;
