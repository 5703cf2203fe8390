//! Parses and validates a DNS query (RFC 1035, section 4.1; RFC 6891).
//!
//! This reads the sections with hickory's primitives instead of `Message::from_vec`, for three reasons. An
//! error response needs the question and the OPT record of a message that is otherwise invalid. Options that
//! we do not implement must be ignored whatever they contain. And record data is skipped, not decoded, so a
//! query allocates nothing but its names.

use hickory_proto::op::{self, EdnsFlags, Header, HeaderCounts, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

/// A query that extends beyond this gets FORMERR.
pub const QUERY_BYTES_MAX: usize = 4096;
/// A query with more questions and records than this gets FORMERR. Real ones have up to four.
const ENTRIES_MAX: usize = 16;

/// A message that gets a response.
#[derive(Debug)]
pub struct Query {
    /// Its id and flags.
    pub header: Metadata,
    /// Set if the message has exactly one question.
    pub question: Option<op::Query>,
    pub(crate) opt: Option<Opt>,
    is_malformed: bool,
}

/// The fixed fields of an OPT record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opt {
    pub(crate) payload_bytes: u16,
    pub(crate) dnssec_ok: bool,
    version: u8,
}

impl Query {
    /// Returns `None` for a response, and for a message that is shorter than a header.
    pub fn parse(message: &[u8]) -> Option<Query> {
        let mut decoder = BinDecoder::new(message.get(..QUERY_BYTES_MAX).unwrap_or(message));
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        if metadata.message_type == MessageType::Response {
            return None;
        }
        let mut query = Query { header: metadata, question: None, opt: None, is_malformed: false };
        query.is_malformed = query.read_sections(&mut decoder, counts).is_none();
        Some(query)
    }

    /// The question to answer, or the code with which the query is rejected.
    pub fn validate(&self) -> Result<&op::Query, ResponseCode> {
        if !self.is_malformed && self.opt.is_some_and(|opt| opt.version > 0) {
            return Err(ResponseCode::BADVERS);
        }
        if self.header.op_code != OpCode::Query {
            return Err(ResponseCode::NotImp);
        }
        let question = match &self.question {
            Some(question) if !self.is_malformed && question.query_type != RecordType::OPT => question,
            _ => return Err(ResponseCode::FormErr),
        };
        let is_transfer = matches!(question.query_type, RecordType::AXFR | RecordType::IXFR);
        if is_transfer || !matches!(question.query_class, DNSClass::IN | DNSClass::ANY) {
            return Err(ResponseCode::Refused);
        }
        Ok(question)
    }

    /// Returns `None` at the first malformed part, and keeps what was read before it.
    fn read_sections(&mut self, decoder: &mut BinDecoder<'_>, counts: HeaderCounts) -> Option<()> {
        let HeaderCounts { queries, answers, authorities, additionals } = counts;
        if [queries, answers, authorities, additionals].map(usize::from).iter().sum::<usize>() > ENTRIES_MAX {
            return None;
        }
        for _ in 0..queries {
            let question = op::Query::read(decoder).ok()?;
            self.question = (queries == 1).then_some(question);
        }
        (0..answers + authorities).try_for_each(|_| self.read_record(decoder, false))?;
        (0..additionals).try_for_each(|_| self.read_record(decoder, true))
    }

    /// Keeps the record if it is an OPT record, and skips any other.
    fn read_record(&mut self, decoder: &mut BinDecoder<'_>, is_additional: bool) -> Option<()> {
        let owner = Name::read(decoder).ok()?;
        let record_type = RecordType::read(decoder).ok()?;
        let class = decoder.read_u16().ok()?.unverified();
        let ttl = decoder.read_u32().ok()?.unverified();
        if record_type != RecordType::OPT {
            return read_with_length(decoder).map(drop);
        }
        // An OPT record has its version and flags in place of a TTL, and the sender's limit on the size of a
        // response in place of a class.
        let [_, version, flags @ ..] = ttl.to_be_bytes();
        let dnssec_ok = EdnsFlags::from(u16::from_be_bytes(flags)).dnssec_ok;
        let previous = self.opt.replace(Opt { payload_bytes: class, dnssec_ok, version });
        let mut options = BinDecoder::new(read_with_length(decoder)?);
        // A later version may have another format.
        while version == 0 && !options.is_empty() {
            let _code = options.read_u16().ok()?;
            read_with_length(&mut options)?;
        }
        // A query may have only one OPT record, in the additional section and with the root as its name.
        (previous.is_none() && is_additional && owner.is_root()).then_some(())
    }
}

/// Reads a 16-bit length and that many bytes.
fn read_with_length<'a>(decoder: &mut BinDecoder<'a>) -> Option<&'a [u8]> {
    let length = decoder.read_u16().ok()?.unverified();
    Some(decoder.read_slice(length.into()).ok()?.unverified())
}
