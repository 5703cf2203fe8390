//! An HTTP/2 client that sends exactly the frames that a test asks for.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The client preface, with a connection window that the tests never exhaust.
pub(crate) fn preface() -> Vec<u8> {
    let window_update = frame(WINDOW_UPDATE, 0, 0, &(1u32 << 30).to_be_bytes());
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[]), window_update].concat()
}

/// An HPACK literal field. `name` is its first bytes, up to the value.
pub(crate) fn literal(name: &[u8], value: &str) -> Vec<u8> {
    [name, &[u8::try_from(value.len()).unwrap()], value.as_bytes()].concat()
}

/// The headers of a gRPC call. `authority` is a whole HPACK field.
pub(crate) fn call_with(stream: u32, path: &str, authority: &[u8]) -> Vec<u8> {
    let content_type = literal(&[0x0f, 0x10], "application/grpc");
    let block = [&[0x83, 0x86], authority, &literal(&[0x04], path), &content_type].concat();
    frame(HEADERS, END_HEADERS, stream, &block)
}

pub(crate) fn call(stream: u32, path: &str) -> Vec<u8> {
    call_with(stream, path, &literal(&[0x01], "node"))
}

/// A DATA frame with one gRPC message.
pub(crate) fn message(stream: u32, flags: u8, message: &impl prost::Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    frame(DATA, flags, stream, &[&[0][..], &length, &message.encode_to_vec()].concat())
}

/// Connects to the client port and sends `bytes`.
pub(crate) fn send(ip: Ipv4Addr, bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect((ip, 8000)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    socket.write_all(bytes).unwrap();
    socket
}

/// The next frame; none at the end of the connection.
pub(crate) fn read_frame(socket: &mut impl Read) -> Option<Frame> {
    let mut header = [0; 9];
    socket.read_exact(&mut header).ok()?;
    let [_, high, low, kind, flags, stream @ ..] = header;
    let mut payload = vec![0; usize::from(u16::from_be_bytes([high, low]))];
    socket.read_exact(&mut payload).unwrap();
    Some(Frame { kind, flags, stream: u32::from_be_bytes(stream), payload })
}

/// Reads until `count` DATA frames have arrived, and returns their streams. A gRPC call that fails has none.
pub(crate) fn read_messages(socket: &mut impl Read, count: usize) -> Vec<u32> {
    let mut streams = Vec::new();
    while streams.len() < count {
        let Some(frame) = read_frame(socket) else {
            panic!("{} of {count} responses arrived", streams.len())
        };
        assert_ne!(frame.kind, GOAWAY, "{}", frame.payload.escape_ascii());
        assert!(frame.kind != RST_STREAM || frame.payload == [0; 4], "stream {} was reset", frame.stream);
        if frame.kind == DATA {
            streams.push(frame.stream);
        }
    }
    streams
}
