//! The messages of `kvnode.v1.Calls`, read and written in place.
//!
//! That service carries many calls over one stream. A `CallsRequest` has several calls, and a `CallsResponse`
//! has their results, each with the number of its call.
//!
//! The generated types would allocate for each call, and need each request and response in a buffer of its
//! own.
//!
//! Source: `proto/kvnode/v1/calls.proto`, and the Protocol Buffers encoding.

use crate::v1::CallError;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, encode_varint, skip_field};
use prost::length_delimiter_len;
use ring::to_u64;
use tonic::Status;

/// The path of the stream.
pub const EXCHANGE: &str = crate::methods::calls::EXCHANGE;
/// A longer request has only one call, and is the last of its stream.
pub const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The most calls of a stream whose results have not been sent.
pub const OPEN_CALLS_MAX: usize = 4096;

/// The numbers of the fields of `CallsRequest` and `Call`.
const CALLS: u32 = 1;
const METHOD: u32 = 1;
const TIMEOUT: u32 = 2;
const TRACEPARENT: u32 = 3;
const REQUEST: u32 = 4;
/// The same for `CallsResponse` and `CallResult`.
const RESULTS: u32 = 1;
const TAKEN: u32 = 2;
const NUMBER: u32 = 1;
const RESPONSE: u32 = 2;
const HAS_MORE: u32 = 3;
const ERROR: u32 = 4;

/// The bytes are not the expected message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of kvnode.v1.Calls is malformed")]
pub struct Malformed;

/// A `kvnode.v1.Call`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Call<'a> {
    /// The path of the method.
    pub method: &'a str,
    /// 0 for none.
    pub timeout_ms: u32,
    /// Empty for none.
    pub traceparent: &'a str,
    /// The encoded request.
    pub request: &'a [u8],
}

/// A field of a `CallsResponse`.
#[derive(Debug)]
pub enum Answer<'a> {
    /// A response, or a part of it.
    Response {
        /// The number of the call.
        number: u64,
        /// The encoded response.
        bytes: &'a [u8],
        /// Whether another part follows.
        has_more: bool,
    },
    /// The call with this number has failed.
    Error(u64, Box<Status>),
    /// The node has taken so many calls, and takes no more.
    Taken(u64),
}

enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    Other,
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    usize::try_from(decode_varint(rest).ok()?).ok()
}

#[inline]
fn take_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, Field<'a>)> {
    let (tag, wire_type) = decode_key(rest).ok()?;
    let field = if wire_type == WireType::Varint {
        Field::Number(decode_varint(rest).ok()?)
    } else if wire_type == WireType::LengthDelimited {
        let length = take_length(rest)?;
        Field::Bytes(rest.split_off(..length)?)
    } else {
        skip_field(wire_type, tag, rest, DecodeContext::default()).ok()?;
        Field::Other
    };
    Some((tag, field))
}

impl<'a> Call<'a> {
    fn read_field(&mut self, rest: &mut &'a [u8]) -> Option<()> {
        match take_field(rest)? {
            (METHOD, Field::Bytes(text)) => self.method = str::from_utf8(text).ok()?,
            (TIMEOUT, Field::Number(ms)) => self.timeout_ms = u32::try_from(ms).ok()?,
            (TRACEPARENT, Field::Bytes(text)) => self.traceparent = str::from_utf8(text).ok()?,
            (REQUEST, Field::Bytes(request)) => self.request = request,
            (METHOD..=REQUEST, _) => return None,
            _ => {}
        }
        Some(())
    }

    fn read(mut rest: &'a [u8]) -> Option<Call<'a>> {
        let mut call = Call::default();
        while !rest.is_empty() {
            call.read_field(&mut rest)?;
        }
        Some(call)
    }
}

/// Removes the next call from the rest of a `CallsRequest`.
pub fn take_call<'a>(rest: &mut &'a [u8]) -> Result<Option<Call<'a>>, Malformed> {
    while !rest.is_empty() {
        match take_field(rest).ok_or(Malformed)? {
            (CALLS, Field::Bytes(call)) => return Call::read(call).map(Some).ok_or(Malformed),
            (CALLS, _) => return Err(Malformed),
            _ => {}
        }
    }
    Ok(None)
}

/// The content of the first field, if it has this tag and ends with the message, of which `missing_bytes` are
/// still to come.
fn last_field(mut start: &[u8], tag: u32, missing_bytes: usize) -> Option<&[u8]> {
    let is_named = decode_key(&mut start).ok()? == (tag, WireType::LengthDelimited);
    (is_named && take_length(&mut start)? == start.len().checked_add(missing_bytes)?).then_some(start)
}

/// Reads the only call of a long `CallsRequest`, of which only the `start` has arrived. The call's request is
/// its last field, and so lacks the `missing_bytes` that are still to come.
pub fn incomplete_call(start: &[u8], missing_bytes: usize) -> Result<Call<'_>, Malformed> {
    let (mut call, mut rest) = (Call::default(), last_field(start, CALLS, missing_bytes).ok_or(Malformed)?);
    loop {
        if let Some(request) = last_field(rest, REQUEST, missing_bytes) {
            return Ok(Call { request, ..call });
        }
        call.read_field(&mut rest).ok_or(Malformed)?;
    }
}

fn read_result(mut rest: &[u8]) -> Option<Answer<'_>> {
    let (mut number, mut bytes, mut has_more, mut error) = (0, &[][..], false, None);
    while !rest.is_empty() {
        match take_field(&mut rest)? {
            (NUMBER, Field::Number(value)) => number = value,
            (RESPONSE, Field::Bytes(value)) => bytes = value,
            (HAS_MORE, Field::Number(value)) => has_more = value != 0,
            (ERROR, Field::Bytes(value)) => error = Some(CallError::decode(value).ok()?),
            (NUMBER..=ERROR, _) => return None,
            _ => {}
        }
    }
    Some(match error {
        Some(CallError { code, message, details }) => {
            Answer::Error(number, Box::new(Status::with_details(code.into(), message, details)))
        }
        None => Answer::Response { number, bytes, has_more },
    })
}

/// Removes the next answer from the rest of a `CallsResponse`.
pub fn take_answer<'a>(rest: &mut &'a [u8]) -> Result<Option<Answer<'a>>, Malformed> {
    while !rest.is_empty() {
        match take_field(rest).ok_or(Malformed)? {
            (RESULTS, Field::Bytes(result)) => return read_result(result).map(Some).ok_or(Malformed),
            (TAKEN, Field::Number(taken)) => return Ok(Some(Answer::Taken(taken))),
            (RESULTS | TAKEN, _) => return Err(Malformed),
            _ => {}
        }
    }
    Ok(None)
}

#[inline]
fn put_number(buffer: &mut Vec<u8>, tag: u32, number: u64) {
    prost::encoding::uint64::encode(tag, &number, buffer);
}

#[inline]
fn put_length(buffer: &mut Vec<u8>, tag: u32, length: usize) {
    prost::encoding::encode_key(tag, WireType::LengthDelimited, buffer);
    encode_varint(to_u64(length), buffer);
}

/// The size of a field with this much content. Each tag takes one byte.
#[inline]
fn field_bytes(content_bytes: usize) -> usize {
    1 + length_delimiter_len(content_bytes) + content_bytes
}

/// What [`put_call_head`] and the request take together.
#[inline]
pub fn call_bytes(method: &str, request_bytes: usize) -> usize {
    field_bytes(field_bytes(method.len()) + field_bytes(request_bytes))
}

/// Adds a call to a `CallsRequest`. Its request must follow.
#[inline]
pub fn put_call_head(buffer: &mut Vec<u8>, method: &str, request_bytes: usize) {
    put_length(buffer, CALLS, field_bytes(method.len()) + field_bytes(request_bytes));
    put_length(buffer, METHOD, method.len());
    buffer.extend_from_slice(method.as_bytes());
    put_length(buffer, REQUEST, request_bytes);
}

/// Adds a result to a `CallsResponse`. Its response, or the part of it, must follow.
#[inline]
pub fn put_result_head(buffer: &mut Vec<u8>, number: u64, response_bytes: usize, has_more: bool) {
    // `has_more` takes two bytes if it is set: its tag and its value.
    let number_bytes = prost::encoding::uint64::encoded_len(NUMBER, &number);
    put_length(buffer, RESULTS, number_bytes + 2 * usize::from(has_more) + field_bytes(response_bytes));
    put_number(buffer, NUMBER, number);
    if has_more {
        put_number(buffer, HAS_MORE, 1);
    }
    put_length(buffer, RESPONSE, response_bytes);
}

/// Adds the result of a call that has failed to a `CallsResponse`.
pub fn put_error(buffer: &mut Vec<u8>, number: u64, status: &Status) {
    let (message, details) = (status.message().to_owned(), status.details().to_vec().into());
    let error = Some(CallError { code: status.code().into(), message, details });
    let result = crate::v1::CallResult { call: number, error, ..Default::default() };
    prost::encoding::message::encode(RESULTS, &result, buffer);
}

/// Adds the number of calls that the node has taken to a `CallsResponse`.
pub fn put_taken(buffer: &mut Vec<u8>, taken: u64) {
    put_number(buffer, TAKEN, taken);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{self, CallResult, CallsRequest, CallsResponse};
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn owned(call: Call<'_>) -> v1::Call {
        v1::Call {
            method: call.method.to_owned(),
            timeout_milliseconds: call.timeout_ms,
            traceparent: call.traceparent.to_owned(),
            request: call.request.to_vec().into(),
        }
    }

    fn read_calls(mut rest: &[u8]) -> Result<Vec<v1::Call>, Malformed> {
        core::iter::from_fn(|| take_call(&mut rest).transpose()).map(|call| call.map(owned)).collect()
    }

    fn read_answers(mut rest: &[u8]) -> CallsResponse {
        let mut read = CallsResponse::default();
        while let Some(answer) = take_answer(&mut rest).unwrap() {
            match answer {
                Answer::Taken(taken) => read.taken = Some(taken),
                Answer::Response { number: call, bytes, has_more } => {
                    read.results.push(CallResult {
                        call,
                        response: bytes.to_vec().into(),
                        has_more,
                        error: None,
                    });
                }
                Answer::Error(call, status) => {
                    let (message, details) = (status.message().to_owned(), status.details().to_vec().into());
                    let error = Some(CallError { code: status.code().into(), message, details });
                    read.results.push(CallResult { call, error, ..Default::default() });
                }
            }
        }
        read
    }

    fn call() -> impl Strategy<Value = v1::Call> {
        let fields = (".{0,40}", any::<u32>(), ".{0,3}", vec(any::<u8>(), 0..200));
        fields.prop_map(|(method, timeout_ms, traceparent, request)| {
            owned(Call { method: &method, timeout_ms, traceparent: &traceparent, request: &request })
        })
    }

    proptest! {
        #[test]
        fn calls_are_read_and_written_as_the_generated_code_does(calls in vec(call(), 0..4)) {
            let encoded = CallsRequest { calls: calls.clone() }.encode_to_vec();
            prop_assert_eq!(read_calls(&encoded), Ok(calls.clone()));
            let (mut written, mut bytes) = (Vec::new(), 0);
            for call in &calls {
                put_call_head(&mut written, &call.method, call.request.len());
                written.extend_from_slice(&call.request);
                bytes += call_bytes(&call.method, call.request.len());
            }
            let bare = |call| v1::Call { timeout_milliseconds: 0, traceparent: String::new(), ..call };
            prop_assert_eq!(written.len(), bytes);
            prop_assert_eq!(CallsRequest::decode(&written[..]).unwrap().calls, Vec::from_iter(calls.into_iter().map(bare)));
        }

        #[test]
        fn the_only_call_is_read_before_its_request_is_complete(mut call in call(), missing_bytes in 1..200_usize) {
            let arrived = call.clone();
            call.request = [&call.request[..], &vec![0; missing_bytes]].concat().into();
            for (calls, expected) in [(vec![call.clone()], Ok(arrived)), (vec![call; 2], Err(Malformed))] {
                let encoded = CallsRequest { calls }.encode_to_vec();
                let start = &encoded[..encoded.len() - missing_bytes];
                prop_assert_eq!(incomplete_call(start, missing_bytes).map(owned), expected);
            }
        }

        #[test]
        fn no_other_calls_are_read_than_by_the_generated_code(bytes in vec(prop_oneof![0..4_u8, 8..36_u8, any::<u8>()], 0..12)) {
            if let Ok(calls) = read_calls(&bytes) {
                prop_assert_eq!(CallsRequest::decode(&bytes[..]).ok(), Some(CallsRequest { calls }));
            }
        }

        #[test]
        fn results_are_read_and_written_as_the_generated_code_does(
            call in any::<u64>(), response in vec(any::<u8>(), 0..200), has_more in any::<bool>(), code in 1..17_i32,
        ) {
            let mut written = Vec::new();
            put_result_head(&mut written, call, response.len(), has_more);
            written.extend_from_slice(&response);
            let error = CallError { code, message: "why".to_owned(), details: response.clone().into() };
            put_error(&mut written, 0, &Status::with_details(code.into(), "why", error.details.clone()));
            put_taken(&mut written, call);
            let results = vec![
                CallResult { call, response: response.into(), has_more, error: None },
                CallResult { error: Some(error), ..Default::default() },
            ];
            let expected = CallsResponse { results, taken: Some(call) };
            prop_assert_eq!(&CallsResponse::decode(&written[..]).unwrap(), &expected);
            prop_assert_eq!(&read_answers(&written), &expected);
            prop_assert_eq!(&read_answers(&expected.encode_to_vec()), &expected);
        }
    }
}
