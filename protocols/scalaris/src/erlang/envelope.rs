//! The messages around a function call. Java and `erl_call` send the call to the registered process `rex`,
//! which is Erlang's RPC server. Erlang's `rpc:call` instead asks the node to spawn a process for it, and
//! takes the result from that process's exit reason.
//!
//! Invariants:
//! 1. The start of a frame is enough to answer it, so a call that is too large to read still gets an error.
//! 2. Pids, references and tags are echoed as they came, because each client reads only its own encoding of
//!    them.

use crate::erlang::error::{CallError, write_reason};
use crate::erlang::handshake::LocalNode;
use crate::erlang::term::{Reader, Term, VERSION, Writer};
use crate::erlang::value::NonFinite;

/// The first byte of a frame, if the nodes do not share an atom cache.
const PASS_THROUGH: u8 = 112;
/// The numbers of the control messages, as the distribution protocol defines them.
const SEND: u8 = 2;
const REG_SEND: i32 = 6;
const MONITOR_P_EXIT: u8 = 21;
const SPAWN_REQUEST: i32 = 29;
const SPAWN_REPLY: u8 = 31;
/// The flag of a spawn reply that says that the process is monitored.
const MONITORED: u8 = 2;
/// The size of the length that precedes a frame.
pub(crate) const LENGTH_BYTES: usize = 4;
/// Most responses fit into this.
const RESPONSE_BYTES: usize = 192;

/// What a frame asks for.
#[derive(Debug, Default)]
pub(crate) struct Envelope {
    /// A frame to send at once.
    pub(crate) acknowledgement: Option<Vec<u8>>,
    /// Who gets the call's result, and the offset in the frame of its module, function and arguments.
    pub(crate) call: Option<(Responder, usize)>,
}

/// Builds the frame with a call's result.
#[derive(Debug)]
pub(crate) struct Responder {
    /// The start of the response, up to where the result or the error begins.
    head: Writer,
    style: Style,
}

/// How a result is wrapped, which depends on how the call has arrived.
#[derive(Debug)]
enum Style {
    /// `{rex, Result}`.
    Rex,
    /// `{Tag, Result}`.
    GenCall,
    /// The exit reason of a monitored process, which begins with this reference.
    Exit(Vec<u8>),
    /// No response.
    Cast,
}

impl Envelope {
    /// Parses a frame without its length, or the start of one. `None` if it is malformed, or a message that
    /// is ignored.
    pub(crate) fn parse(frame: &[u8], node: &LocalNode) -> Option<Envelope> {
        let mut reader = Reader(frame);
        reader.expect(PASS_THROUGH)?;
        reader.expect(VERSION)?;
        let mut control = reader.term()?.tuple()?;
        let operation = control.next()?.small_integer()?;
        reader.expect(VERSION)?;
        let (acknowledgement, responder) = match operation {
            REG_SEND => {
                let [_from, _, process] = control.exactly()?;
                registered_send(&process.atom()?, &mut reader)?
            }
            SPAWN_REQUEST => {
                let [id, from, _group_leader, function, _options] = control.exactly()?;
                spawn_request(id, from, function, &mut reader, node)?
            }
            _ => return None,
        };
        Some(Envelope { acknowledgement, call: responder.map(|r| (r, frame.len() - reader.0.len())) })
    }
}

/// The two fields of an `Envelope`, without the call's offset.
type Parsed = Option<(Option<Vec<u8>>, Option<Responder>)>;

/// Parses a message to a named process, which is `{From, Request}` or `{'$gen_call', {From, Tag}, Request}`.
/// It leaves `payload` behind the atom with which the request begins.
fn registered_send(process: &str, payload: &mut Reader<'_>) -> Parsed {
    payload.enter_tuple()?;
    let first = payload.term()?;
    let (mut head, style);
    if first.is_atom("$gen_call") {
        let [from, tag] = payload.term()?.fields()?;
        (head, style) = (send_to(from), Style::GenCall);
        head.tuple(2).raw(tag.as_bytes());
    } else {
        (head, style) = (send_to(first), Style::Rex);
        head.tagged("rex");
    }
    payload.enter_tuple()?;
    match (process, &*payload.term()?.atom()?) {
        ("rex", "call" | "block_call") => Some((None, Some(Responder { head, style }))),
        // This is `net_adm:ping`.
        ("net_kernel", "is_auth") => {
            head.atom("yes");
            Some((Some(finish(head)), None))
        }
        _ => None,
    }
}

/// Parses a request to spawn `function`, which is acknowledged at once with `{SPAWN_REPLY, Id, From, Flags,
/// Pid}`. No process is started: the pid is made up, and a call's result is later sent as its exit. Other
/// functions than `erpc`'s get `notsup` in place of the pid.
fn spawn_request(
    id: Term<'_>,
    from: Term<'_>,
    function: Term<'_>,
    payload: &mut Reader<'_>,
    node: &LocalNode,
) -> Parsed {
    let [module, name, _arity] = function.fields()?;
    let mut reply = begin();
    reply.tuple(5).integer(SPAWN_REPLY).raw(id.as_bytes()).raw(from.as_bytes());
    let responder = match (&*module.atom()?, &*name.atom()?) {
        ("erpc", "execute_call") => {
            payload.enter_list()?;
            let (mut head, pid) = (begin(), node.next_pid());
            reply.integer(MONITORED).raw(&pid);
            head.tuple(5).integer(MONITOR_P_EXIT).raw(&pid).raw(from.as_bytes()).raw(id.as_bytes());
            // The first argument is the reference by which the caller recognises the result.
            Some(Responder { head, style: Style::Exit(payload.term()?.as_bytes().to_vec()) })
        }
        ("erpc", "execute_cast") => {
            payload.enter_list()?;
            reply.integer(0).raw(&node.next_pid());
            Some(Responder { head: Writer::default(), style: Style::Cast })
        }
        _ => {
            reply.integer(0).atom("notsup");
            None
        }
    };
    Some((Some(finish(reply)), responder))
}

impl Responder {
    /// How the caller can read non-finite doubles. Only Java sends plain messages to `rex`.
    pub(crate) fn non_finite(&self) -> NonFinite {
        if matches!(self.style, Style::Rex) { NonFinite::Floats } else { NonFinite::Atoms }
    }

    /// The response with the result that `write` appends; `None` if the caller expects none.
    pub(crate) fn succeed(mut self, write: impl FnOnce(&mut Writer)) -> Option<Vec<u8>> {
        match &self.style {
            Style::Rex | Style::GenCall => write(&mut self.head),
            Style::Exit(reference) => write(self.head.tuple(3).raw(reference).atom("return")),
            Style::Cast => return None,
        }
        Some(finish(self.head))
    }

    /// The response for a call that failed, as if the function had raised an exception.
    pub(crate) fn fail(mut self, error: &CallError) -> Option<Vec<u8>> {
        let out = &mut self.head;
        match (&self.style, error) {
            (Style::Rex | Style::GenCall, CallError::Undefined(stack)) => {
                out.tagged("badrpc").tagged("EXIT").tagged("undef").raw(&stack.0);
            }
            (Style::Rex | Style::GenCall, CallError::Failed(error)) => {
                write_reason(out.tagged("badrpc").tagged("EXIT"), error);
            }
            (Style::Exit(reference), CallError::Undefined(stack)) => {
                out.tuple(4).raw(reference).atom("error").atom("undef").raw(&stack.0);
            }
            (Style::Exit(reference), CallError::Failed(error)) => {
                write_reason(out.tuple(3).raw(reference).atom("exit"), error);
            }
            (Style::Cast, _) => return None,
        }
        Some(finish(self.head))
    }
}

/// Starts a frame, with room for the length that `finish` fills in.
fn begin() -> Writer {
    let mut frame = Writer(Vec::with_capacity(RESPONSE_BYTES));
    frame.raw(&[0; LENGTH_BYTES]).raw(&[PASS_THROUGH, VERSION]);
    frame
}

/// Starts a message to `pid`. The empty atom is a field that the protocol does not use.
fn send_to(pid: Term<'_>) -> Writer {
    let mut frame = begin();
    frame.tuple(3).integer(SEND).atom("").raw(pid.as_bytes()).raw(&[VERSION]);
    frame
}

fn finish(Writer(mut frame): Writer) -> Vec<u8> {
    let length = u32::try_from(frame.len() - LENGTH_BYTES).unwrap_or(u32::MAX);
    frame[..LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
    frame
}
