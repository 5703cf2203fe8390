//! Encoded bytes whose large payloads are not buffered, but encoded again whenever they are read. So writing
//! a value needs no copy of it.

use postcard::ser_flavors::Flavor;
use serde::Serialize;

/// Receives bytes in parts.
pub(crate) type Writer<'a> = &'a mut dyn FnMut(&[u8]);
type Payload<'a> = Box<dyn Fn(Writer<'_>) + 'a>;

/// The record section of a batch, or one of its chunks.
#[derive(Default)]
pub(crate) struct Section<'a> {
    /// All bytes except for the deferred payloads.
    pub(super) buffer: Vec<u8>,
    /// The payloads that are not buffered, each with the offset in `buffer` at which it belongs.
    deferred: Vec<(usize, Payload<'a>)>,
}

impl<'a> Section<'a> {
    /// Appends a command or a chunk.
    pub(super) fn put(&mut self, payload: &'a impl Serialize, is_buffered: bool) {
        if is_buffered {
            // Most parts are a single byte, which needs no call of `memcpy`.
            stream_payload(payload, |part| match *part {
                [byte] => self.buffer.push(byte),
                _ => self.buffer.extend_from_slice(part),
            });
        } else {
            self.deferred.push((self.buffer.len(), Box::new(move |write| stream_payload(payload, write))));
        }
    }

    /// Passes all bytes to `write` in order, and encodes each deferred payload on the way.
    pub(crate) fn stream(&self, write: Writer<'_>) {
        let mut start = 0;
        for (end, payload) in &self.deferred {
            write(&self.buffer[core::mem::replace(&mut start, *end)..*end]);
            payload(write);
        }
        write(&self.buffer[start..]);
    }

    /// Its size and its checksum.
    pub(crate) fn measure(&self) -> (u64, u32) {
        let (mut bytes, mut hasher) = (0, crc32fast::Hasher::new());
        self.stream(&mut |part| {
            bytes += part.len();
            hasher.update(part);
        });
        (ring::to_u64(bytes), hasher.finalize())
    }
}

/// Passes the encoding of a command or a chunk to `write`, in parts.
pub(super) fn stream_payload(value: &impl Serialize, write: impl FnMut(&[u8])) {
    postcard::serialize_with_flavor(value, Sink(write))
        .expect("the core's types have lengths that are known in advance");
}

struct Sink<F>(F);

impl<F: FnMut(&[u8])> Flavor for Sink<F> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        (self.0)(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}
