//! Converts gRPC calls to and from JSON, using their descriptors. etcd's gateway and the JSON form of
//! `kvnode.v1` share it.
//!
//! Invariants:
//! 1. A response is converted straight from its encoding, without a tree. The memory for its text is taken
//!    from the budget before the text grows.
//! 2. A stream is converted only as fast as its client reads it.
//!
//! Source: protobuf's "ProtoJSON Format", with the field names of the `.proto` files. The exception is
//! `kvnode.v1.Value`, which is the JSON of `formats::json`.

mod parse;
mod read;
mod response;
mod response_reader;
mod wire;
mod write;

pub use parse::Parsed;
pub use read::InvalidField;
pub use response::StreamFormat;
pub use response_reader::ResponseReader;

use prost::Message;
use prost_reflect::{DescriptorPool, FieldDescriptor};
use prost_types::FileDescriptorSet;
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
    /// The fields that a request must not omit, or give as an empty message. Each is a suffix of the field's
    /// full name, with the error's text. A member of a `oneof` is never required.
    pub required_fields: &'static [(&'static str, &'static str)],
    /// The full names of fields of bytes that may also be given as a UUID.
    pub uuid_fields: &'static [&'static str],
    /// The full names of messages whose JSON in a response gets members that are no fields of the message.
    pub extended_messages: &'static [(&'static str, ExtraMembers)],
}

impl Options {
    /// The error for a request that omits this field, if it is required.
    pub fn requirement(&self, field: &FieldDescriptor) -> Option<&'static str> {
        let (_, reason) = self.required_fields.iter().find(|(name, _)| field.full_name().ends_with(name))?;
        field.containing_oneof().is_none().then_some(*reason)
    }
}

/// Computes the further members of a message from its encoding.
pub type ExtraMembers = fn(&[u8]) -> Vec<(&'static str, serde_json::Value)>;

/// Converts the messages of one API. Clones share their state.
#[derive(Clone, Debug)]
pub struct Transcoder {
    descriptors: DescriptorPool,
    options: Options,
}

impl Transcoder {
    /// A transcoder for the messages of an encoded `FileDescriptorSet`.
    pub fn new(descriptors: &[u8], options: Options) -> io::Result<Transcoder> {
        let mut files = FileDescriptorSet::decode(descriptors)?;
        // The comments and positions of the `.proto` files are not needed, and would only take memory.
        files.file.iter_mut().for_each(|file| file.source_code_info = None);
        let descriptors = DescriptorPool::from_file_descriptor_set(files).map_err(io::Error::other)?;
        Ok(Transcoder { descriptors, options })
    }

    /// The API's services and messages.
    pub fn descriptors(&self) -> &DescriptorPool {
        &self.descriptors
    }
}

#[cfg(test)]
mod tests;
