//! Encodes a response within the size that its transport allows.
//!
//! Invariants:
//! 1. Additional records are dropped first. TC is set only if the answer or authority section is incomplete
//!    (RFC 2181, section 9). A truncated response keeps the records that fit, for clients that do not retry
//!    over TCP.
//! 2. A response has an OPT record if and only if the query has one (RFC 6891), and it repeats the DO bit
//!    (RFC 3225).

use super::query::Query;
use hickory_proto::ProtoError;
use hickory_proto::op::{self, Edns, Header, Message, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::Record;
use hickory_proto::rr::rdata::opt::EdnsOption;
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};

/// The UDP payload that every client accepts.
const UDP_BYTES_MIN: u16 = 512;
/// The largest UDP payload that is not fragmented at IPv6's minimum MTU.
pub(crate) const UDP_BYTES_MAX: u16 = 1232;
/// The EDNS option "Extended DNS Error", and its code "Stale Answer" (RFC 8914).
const EXTENDED_ERROR: u16 = 15;
const STALE_ANSWER: u16 = 3;

/// How a query has arrived.
#[derive(Clone, Copy, Debug)]
pub enum Transport {
    /// In a datagram.
    Udp,
    /// Over a connection.
    Tcp,
}

/// The contents of a response.
#[derive(Debug, Default)]
pub struct Answer {
    /// The response code.
    pub code: ResponseCode,
    /// The AA bit.
    pub is_authoritative: bool,
    /// The AD bit: a recursor has validated the records with DNSSEC.
    pub is_authentic: bool,
    /// The RA bit.
    pub offers_recursion: bool,
    /// It has the last known instances, which no quorum has confirmed.
    pub is_stale: bool,
    /// The answer section.
    pub records: Vec<Record>,
    /// The authority section.
    pub authorities: Vec<Record>,
    /// The additional section.
    pub additionals: Vec<Record>,
}

impl Answer {
    /// An answer without records.
    pub fn failure(code: ResponseCode) -> Answer {
        Answer { code, ..Answer::default() }
    }

    /// The contents of another server's response. SERVFAIL if that is malformed.
    pub fn decode(response: &[u8]) -> Answer {
        Answer::read(&mut BinDecoder::new(response))
            .unwrap_or_else(|| Answer::failure(ResponseCode::ServFail))
    }

    fn read(decoder: &mut BinDecoder<'_>) -> Option<Answer> {
        let Header { mut metadata, counts } = Header::read(decoder).ok()?;
        for _ in 0..counts.queries {
            op::Query::read(decoder).ok()?;
        }
        // Records such as NULL and APL may be empty, but hickory accepts that only in an update.
        let mut section = |count: u16, is_additional| {
            Message::read_records(decoder, count.into(), is_additional, OpCode::Update).ok()
        };
        let (records, ..) = section(counts.answers, false)?;
        let (authorities, ..) = section(counts.authorities, false)?;
        let (additionals, edns, _) = section(counts.additionals, true)?;
        metadata.merge_response_code(edns.as_ref().map_or(0, Edns::rcode_high));
        let error = edns.as_ref().and_then(|edns| edns.option(EXTENDED_ERROR.into()));
        Some(Answer {
            code: metadata.response_code,
            is_authoritative: metadata.authoritative,
            is_authentic: metadata.authentic_data,
            offers_recursion: false,
            is_stale: error == Some(&stale_option()),
            records,
            authorities,
            additionals,
        })
    }

    /// Adds the answer for the target of its last alias. The code is that of the last name (RFC 6604).
    pub fn append(&mut self, rest: Answer) {
        self.records.extend(rest.records);
        (self.code, self.authorities) = (rest.code, rest.authorities);
    }
}

fn stale_option() -> EdnsOption {
    EdnsOption::Unknown(EXTENDED_ERROR, STALE_ANSWER.to_be_bytes().into())
}

/// The size of the largest response that the client accepts.
pub fn size_limit(query: &Query, transport: Transport) -> u16 {
    match (transport, query.opt) {
        (Transport::Tcp, _) => u16::MAX,
        (Transport::Udp, Some(opt)) => opt.payload_bytes.clamp(UDP_BYTES_MIN, UDP_BYTES_MAX),
        (Transport::Udp, None) => UDP_BYTES_MIN,
    }
}

/// The response to `query`.
pub fn encode(query: &Query, answer: Answer, transport: Transport) -> Result<Vec<u8>, ProtoError> {
    let mut message = Message::response(query.header.id, query.header.op_code);
    message.metadata = Metadata::response_from_request(&query.header);
    message.metadata.response_code = answer.code;
    message.metadata.authoritative = answer.is_authoritative;
    message.metadata.authentic_data = answer.is_authentic;
    message.metadata.recursion_available = answer.offers_recursion;
    message.queries.extend(query.question.clone());
    message.answers = answer.records;
    message.authorities = answer.authorities;
    message.additionals = answer.additionals;
    message.edns = query.opt.map(|opt| {
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_BYTES_MAX).set_dnssec_ok(opt.dnssec_ok);
        if answer.is_stale {
            edns.options_mut().insert(stale_option());
        }
        edns
    });

    let limit = size_limit(query, transport);
    if let Some(bytes) = encode_whole(&message, limit)? {
        return Ok(bytes);
    }
    message.additionals.clear();
    if let Some(bytes) = encode_whole(&message, limit)? {
        return Ok(bytes);
    }
    encode_truncating(&message, limit)
}

/// Returns `None` if the message does not fit.
fn encode_whole(message: &Message, limit: u16) -> Result<Option<Vec<u8>>, ProtoError> {
    // hickory writes a name in full before it compresses it, so at the limit itself it would cut records that
    // fit.
    let bytes = encode_truncating(message, limit.saturating_add(u16::from(u8::MAX)))?;
    let is_complete = !Header::from_bytes(&bytes)?.truncation;
    Ok((is_complete && bytes.len() <= usize::from(limit)).then_some(bytes))
}

/// Leaves out the records that do not fit, and then sets TC.
fn encode_truncating(message: &Message, limit: u16) -> Result<Vec<u8>, ProtoError> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    message.emit(&mut encoder)?;
    Ok(bytes)
}
