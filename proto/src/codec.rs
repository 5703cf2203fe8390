//! The gRPC codec of the client API.
//!
//! It differs from tonic's prost codec in two ways. Each call allocates buffers sized for a typical message
//! instead of 8 KiB each. A malformed message is reported as a client error (INVALID_ARGUMENT with an error
//! code) instead of INTERNAL.

use crate::error::ApiError;
use bytes::{Buf, BufMut, Bytes};
use core::marker::PhantomData;
use errors::Diagnostic;
use prost::{EncodeError, Message};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The initial size of a call's buffers.
const BUFFER_BYTES: usize = 512;
/// A stream hands its encoded messages to the connection once they take this much.
const YIELD_BYTES: usize = 32 << 10;

/// A message that the codec can encode, either typed or type-erased.
pub trait Outgoing: Send + Sync {
    /// Encodes the message into `buf`.
    fn write(&self, buf: &mut EncodeBuf<'_>) -> Result<(), EncodeError>;
}

impl<M: Message> Outgoing for M {
    fn write(&self, buf: &mut EncodeBuf<'_>) -> Result<(), EncodeError> {
        // A buffer that grows is copied, so a large message would take several times its size. `encode` would
        // measure it again.
        buf.reserve(self.encoded_len());
        self.encode_raw(buf);
        Ok(())
    }
}

/// A type-erased outgoing message.
pub struct AnyMessage(Box<dyn Outgoing>);

impl AnyMessage {
    /// Erases the type of `message`.
    pub fn new(message: impl Message + 'static) -> AnyMessage {
        AnyMessage(Box::new(message))
    }
}

impl Outgoing for AnyMessage {
    fn write(&self, buf: &mut EncodeBuf<'_>) -> Result<(), EncodeError> {
        self.0.write(buf)
    }
}

/// A message that the codec can decode, either typed or as raw bytes.
pub trait Incoming: Sized {
    /// Decodes the message from all of `buf`.
    fn read(buf: &mut DecodeBuf<'_>) -> Result<Self, Status>;
}

impl<M: Message + Default> Incoming for M {
    fn read(buf: &mut DecodeBuf<'_>) -> Result<M, Status> {
        M::decode(buf).map_err(|e| malformed(&e))
    }
}

/// The undecoded bytes of a message.
#[derive(Clone, Debug)]
pub struct Encoded(pub Bytes);

impl Outgoing for Encoded {
    fn write(&self, buf: &mut EncodeBuf<'_>) -> Result<(), EncodeError> {
        buf.put_slice(&self.0);
        Ok(())
    }
}

impl Incoming for Encoded {
    fn read(buf: &mut DecodeBuf<'_>) -> Result<Encoded, Status> {
        Ok(Encoded(buf.copy_to_bytes(buf.remaining())))
    }
}

/// Encodes `T` and decodes `U`.
#[derive(Clone, Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Codec(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Outgoing + 'static,
    U: Incoming + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = MessageEncoder<T>;
    type Decoder = MessageDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        MessageEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        MessageDecoder(PhantomData)
    }
}

/// Encodes messages of one type.
#[derive(Clone, Debug)]
pub struct MessageEncoder<T>(PhantomData<T>);

impl<T: Outgoing> Encoder for MessageEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.write(buf).map_err(|e| Status::internal(format!("cannot encode the response: {e}")))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

/// Decodes messages of one type.
#[derive(Clone, Debug)]
pub struct MessageDecoder<U>(PhantomData<U>);

impl<U: Incoming> Decoder for MessageDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        U::read(buf).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

/// The status for a request that cannot be decoded.
pub fn malformed(e: &dyn core::error::Error) -> Status {
    let fix = "send this method's request message as defined in proto/kvnode/v1; keys and strings must be \
               UTF-8, and at most 100 messages may be nested";
    let message = "the request is not the expected message";
    ApiError::from(Diagnostic::new(errors::REQUEST_MALFORMED, message, e.to_string(), fix)).into()
}
