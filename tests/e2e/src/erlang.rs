//! A minimal client of Erlang's distribution protocol. It sends what Scalaris' Java client sends with
//! JInterface 1.6.

use crate::Res;
use scalaris::erlang::term::{Reader, Term, VERSION, Writer};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The default distribution port.
pub const ERLANG_PORT: u16 = 14194;
const TIMEOUT: Duration = Duration::from_mins(1);
const NAME: &str = "client@localhost";
const PASS_THROUGH: u8 = 112;

/// Connects and performs version 5 of the handshake.
pub fn connect(addr: SocketAddr, cookie: &str) -> Res<TcpStream> {
    let handshake = || {
        let mut stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        send(&mut stream, &[b"n\0\x05\0\x03\x0d\x94", NAME.as_bytes()].concat())?;
        let (_status, challenge) = (receive(&mut stream, 2)?, receive(&mut stream, 2)?);
        let challenge =
            challenge.get(7..).and_then(|rest| Reader(rest).number(4)).ok_or(io::ErrorKind::InvalidData)?;
        send(&mut stream, &[b"r\0\0\0\x07", &md5::compute(format!("{cookie}{challenge}")).0[..]].concat())?;
        let is_proved = receive(&mut stream, 2)?.get(1..) == Some(&md5::compute(format!("{cookie}7")).0);
        if is_proved { Ok(stream) } else { Err(io::Error::other("the server does not know the cookie")) }
    };
    handshake().map_err(|e| format!("handshake with {addr}: {e}"))
}

/// The frame that calls a function with the list that `arguments` appends.
pub fn request(module: &str, function: &str, arguments: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut frame = Writer::default();
    frame.raw(&[PASS_THROUGH, VERSION]).tuple(4).integer(6).pid(NAME, 1, 1).atom("").atom("rex");
    arguments(
        frame.raw(&[VERSION]).tuple(2).pid(NAME, 1, 1).tuple(5).atom("call").atom(module).atom(function),
    );
    frame.atom("user");
    [&u32::try_from(frame.0.len()).unwrap_or(u32::MAX).to_be_bytes()[..], &frame.0].concat()
}

/// The function's result in a response frame without its length.
pub fn result(frame: &[u8]) -> Res<Term<'_>> {
    let mut reader = Reader(frame);
    let mut parse = || {
        reader.expect(PASS_THROUGH).and_then(|()| reader.expect(VERSION))?;
        reader.term()?;
        let [rex, result] = Term::parse_external(reader.0)?.fields()?;
        rex.is_atom("rex").then_some(result)
    };
    parse().ok_or_else(|| format!("not a response: {frame:?}"))
}

/// Calls a function, and returns its encoded result.
pub fn call(
    stream: &mut TcpStream,
    module: &str,
    function: &str,
    arguments: impl FnOnce(&mut Writer),
) -> Res<Vec<u8>> {
    let response = stream.write_all(&request(module, function, arguments)).and_then(|()| receive(stream, 4));
    Ok(result(&response.map_err(|e| format!("{module}:{function}: {e}"))?)?.as_bytes().to_vec())
}

fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(&[&u16::try_from(message.len()).unwrap_or(u16::MAX).to_be_bytes(), message].concat())
}

/// Reads a message whose length has `width` bytes.
fn receive(stream: &mut TcpStream, width: usize) -> io::Result<Vec<u8>> {
    let mut length = vec![0; width];
    stream.read_exact(&mut length)?;
    let mut message = vec![0; Reader(&length).number(width).unwrap_or(0)];
    stream.read_exact(&mut message).map(|()| message)
}
