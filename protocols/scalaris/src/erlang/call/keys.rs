//! Parses Erlang clients' calls of Scalaris' modules `api_tx`, `api_txc` and `api_rdht`. A *log* is a
//! transaction log.

use super::{natural, text};
use crate::api::executor::{DELETE_TIMEOUT_MS, check_length};
use crate::api::log::{BadToken, ENTRY_BYTES, Entry, Log};
use crate::api::operation::{Edit, Operation, Part, Request};
use crate::erlang::error::malformed;
use crate::erlang::term::{Term, TermView, Terms};
use crate::erlang::value::Decoder;
use core::time::Duration;
use num_bigint::Sign;
use proto::error::ApiError;
use store::Value;

/// How values are encoded in a call and in its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    /// As themselves: `api_tx`.
    Plain,
    /// Atoms and numbers as themselves, and others as a binary that holds their external form: `api_txc`.
    Packed,
}

/// What a function returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// A list of results.
    List,
    /// The only result.
    One,
}

/// A call that reads or writes the keys that it names.
#[derive(Debug)]
pub(crate) enum KeyCall {
    /// One auto-commit operation.
    Single { key: String, operation: Operation, encoding: Encoding, shape: Shape },
    /// Independent auto-commit operations.
    CommitEach { operations: Vec<(String, Operation)>, encoding: Encoding },
    /// A step of a transaction, which returns the new log with its results.
    Step { log: Log, requests: Vec<Request>, encoding: Encoding, shape: Shape },
    /// Commits a log, and returns only the result.
    Commit(Log),
    /// Returns the empty log.
    NewLog,
    /// Deletes a key.
    Delete { key: String, timeout: Duration },
}

/// Parses the arguments of one call.
pub(super) struct Parser {
    pub(super) decoder: Decoder,
    pub(super) operations_max: usize,
}

impl Parser {
    /// `None` if the function is not one of these modules'.
    pub(super) fn call(
        &mut self,
        module: &str,
        function: &str,
        arguments: &[Term<'_>],
    ) -> Result<Option<KeyCall>, ApiError> {
        let encoding = match (module, function, arguments) {
            ("api_tx", ..) => Encoding::Plain,
            ("api_txc", ..) => Encoding::Packed,
            ("api_rdht", "delete", [key, timeout @ ..]) if timeout.len() <= 1 => {
                let timeout_ms = timeout
                    .first()
                    .map_or(Ok(DELETE_TIMEOUT_MS), |t| natural(*t, "the timeout", u64::MAX))?;
                return Ok(Some(KeyCall::Delete {
                    key: self.key(*key)?,
                    timeout: Duration::from_millis(timeout_ms),
                }));
            }
            _ => return Ok(None),
        };
        Ok(Some(match (function, arguments) {
            ("new_tlog", []) => KeyCall::NewLog,
            ("commit", [log]) => KeyCall::Commit(self.log(*log)?),
            ("req_list", [log @ .., requests]) if log.len() <= 1 => {
                let log = log.first().map_or(Ok(Log::default()), |log| self.log(*log))?;
                KeyCall::Step {
                    log,
                    requests: self.requests(*requests, encoding)?,
                    encoding,
                    shape: Shape::List,
                }
            }
            ("req_list_commit_each", [requests]) => self.commit_each(*requests, encoding)?,
            _ => return self.named_operation(function, arguments, encoding),
        }))
    }

    /// The functions that are named after a request, with or without a leading log.
    fn named_operation(
        &mut self,
        function: &str,
        arguments: &[Term<'_>],
        encoding: Encoding,
    ) -> Result<Option<KeyCall>, ApiError> {
        let arity = match function {
            "read" => 1,
            "write" | "add_on_nr" => 2,
            "add_del_on_list" | "test_and_set" => 3,
            _ => return Ok(None),
        };
        let shape = Shape::One;
        Ok(Some(match arguments {
            _ if arguments.len() == arity => {
                let (key, operation) = self.operation(function, arguments, encoding)?;
                KeyCall::Single { key, operation, encoding, shape }
            }
            [log, rest @ ..] if rest.len() == arity => {
                let (key, operation) = self.operation(function, rest, encoding)?;
                KeyCall::Step {
                    log: self.log(*log)?,
                    requests: vec![Request::Operation(key, operation)],
                    encoding,
                    shape,
                }
            }
            _ => return Ok(None),
        }))
    }

    fn commit_each(&mut self, requests: Term<'_>, encoding: Encoding) -> Result<KeyCall, ApiError> {
        let mut requests = self.request_list(requests)?;
        let mut operation = |request| match self.request(request, encoding)? {
            Request::Operation(key, operation) => Ok((key, operation)),
            Request::Commit => Err(malformed("{commit} is not allowed in req_list_commit_each")),
        };
        // A `Single` can take the fast path.
        if requests.len() == 1
            && let Some(only) = requests.next()
        {
            let (key, operation) = operation(only)?;
            return Ok(KeyCall::Single { key, operation, encoding, shape: Shape::List });
        }
        Ok(KeyCall::CommitEach { operations: requests.map(operation).collect::<Result<_, _>>()?, encoding })
    }

    fn requests(&mut self, requests: Term<'_>, encoding: Encoding) -> Result<Vec<Request>, ApiError> {
        self.request_list(requests)?.map(|request| self.request(request, encoding)).collect()
    }

    fn request_list<'a>(&self, requests: Term<'a>) -> Result<Terms<'a>, ApiError> {
        let requests = requests.list().ok_or_else(|| malformed("the requests must be a list"))?;
        check_length(requests.len(), self.operations_max)?;
        Ok(requests)
    }

    fn request(&mut self, request: Term<'_>, encoding: Encoding) -> Result<Request, ApiError> {
        let mut fields = request.tuple().filter(|fields| fields.len() <= 4).ok_or_else(unknown_request)?;
        let name = fields.next().and_then(Term::atom).ok_or_else(unknown_request)?;
        let arguments: Vec<Term<'_>> = fields.collect();
        if name == "commit" && arguments.is_empty() {
            return Ok(Request::Commit);
        }
        self.operation(&name, &arguments, encoding).map(|(key, operation)| Request::Operation(key, operation))
    }

    fn operation(
        &mut self,
        name: &str,
        arguments: &[Term<'_>],
        encoding: Encoding,
    ) -> Result<(String, Operation), ApiError> {
        let (key, arguments) = arguments.split_first().ok_or_else(unknown_request)?;
        let key = self.key(*key)?;
        // An operand of the wrong type becomes `None`. That fails only its operation, and not the whole call.
        let edit = match (name, arguments) {
            ("read", []) => return Ok((key, Operation::Read)),
            ("read", [selector]) => return Ok((key, Operation::ReadPart(part(*selector)?))),
            ("write", [value]) => Edit::Write(self.value(*value, encoding)?),
            ("add_on_nr", [by]) => {
                let by = self.value(*by, encoding)?;
                Edit::AddOnNumber(matches!(by.type_name(), "integer" | "double").then_some(by))
            }
            ("add_del_on_list", [add, remove]) => {
                let (add, remove) = (
                    self.convert(*add, encoding, Decoder::list)?,
                    self.convert(*remove, encoding, Decoder::list)?,
                );
                Edit::AddDelOnList(add.zip(remove))
            }
            ("test_and_set", [old, new]) => {
                Edit::TestAndSet { old: self.value(*old, encoding)?, new: self.value(*new, encoding)? }
            }
            _ => return Err(unknown_request()),
        };
        Ok((key, Operation::Edit(edit)))
    }

    /// Converts a key, after reserving twice its encoded size from the call's memory.
    fn key(&mut self, key: Term<'_>) -> Result<String, ApiError> {
        self.decoder.reserve(2 * key.as_bytes().len())?;
        text(key, "a key")
    }

    fn value(&mut self, term: Term<'_>, encoding: Encoding) -> Result<Value, ApiError> {
        self.convert(term, encoding, Decoder::value)
    }

    fn convert<T>(
        &mut self,
        term: Term<'_>,
        encoding: Encoding,
        convert: fn(&mut Decoder, Term<'_>) -> Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        match encoding {
            Encoding::Plain => convert(&mut self.decoder, term),
            Encoding::Packed => self.decoder.unpack(term, convert),
        }
    }

    /// A log is a list of `{0, Key, Entry}` in any order. Java sends only the entries that a step needs.
    fn log(&mut self, log: Term<'_>) -> Result<Log, ApiError> {
        let foreign = || {
            let (message, fix) = (
                "the transaction log is not valid; nothing was applied",
                "pass the log that the last step returned",
            );
            ApiError::from(errors::Diagnostic::new(errors::LOG_MALFORMED, message, BadToken.to_string(), fix))
        };
        let mut parsed = Log::default();
        for tuple in log.list().ok_or_else(foreign)? {
            let [_, key, entry] = tuple.fields().ok_or_else(foreign)?;
            self.decoder.reserve(ENTRY_BYTES + entry.as_bytes().len())?;
            let entry = entry.binary().and_then(|bytes| Entry::from_bytes(bytes).ok()).ok_or_else(foreign)?;
            if parsed.entries.insert(self.key(key)?, entry).is_some() {
                return Err(foreign());
            }
        }
        Ok(parsed)
    }
}

/// Parses the selector of a partial read. Numbers beyond 64 bits are clamped, since no list is that long.
fn part(selector: Term<'_>) -> Result<Part, ApiError> {
    if selector.is_atom("random_from_list") {
        return Ok(Part::Random(rand::random_range(0..usize::MAX)));
    }
    let clamped = |term: Term<'_>| {
        let TermView::Integer(integer) = term.view() else { return None };
        Some(i64::try_from(&integer).unwrap_or(if integer.sign() == Sign::Minus {
            i64::MIN
        } else {
            i64::MAX
        }))
    };
    if let Some([name, start, length]) = selector.fields()
        && name.is_atom("sublist")
        && let (Some(start), Some(length)) = (clamped(start).filter(|start| *start != 0), clamped(length))
    {
        return Ok(Part::Sublist { start, length });
    }
    Err(malformed(
        "a partial read takes random_from_list, or {sublist, Start, Length} with a Start other than 0",
    ))
}

fn unknown_request() -> ApiError {
    malformed(
        "a request is {read, Key}, {read, Key, Part}, {write, Key, Value}, {add_on_nr, Key, Number}, \
         {add_del_on_list, Key, Add, Remove}, {test_and_set, Key, Old, New} or {commit}",
    )
}
