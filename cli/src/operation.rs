//! Parses the operations of `txn`: `put KEY VALUE`, or `["put", "a key", "a value "]`.
//!
//! In the first form, a key cannot contain whitespace and a value cannot start with it. The second form is
//! JSON, and can express any key and value.

use crate::input::usage;
use crate::lease_id::parse_lease_id;
use crate::options::duration;
use crate::patch_text;
use crate::value_types::text_as_bytes;
use client::{Condition, Data, Detail, Error, Operation, Patch, Value};
use errors::Diagnostic;
use formats::json;
use serde_json::Value as Json;

/// The word before a write that keeps the key's time of expiry.
const KEEP_TTL: &str = "keep-ttl";
/// The word before the name of an operation's collection.
const IN: &str = "in";

/// An operation with its key.
#[derive(Clone, Debug)]
pub struct ParsedOperation {
    /// The key.
    pub key: String,
    /// The collection that it names.
    pub(super) collection: Option<String>,
    pub(super) operation: Operation,
    /// Whether it attaches its key to a lease.
    pub(super) has_lease: bool,
    /// Whether it leaves the key's value as it is.
    pub(super) keeps_value: bool,
    /// Its merge patch, if it is one.
    pub(super) merge: Option<Value>,
    /// For a `cas`, the same operation with its strings as bytes, in case the key was written from a file.
    bytes_variant: Option<Operation>,
}

impl ParsedOperation {
    fn new(key: &str, operation: Operation) -> ParsedOperation {
        ParsedOperation {
            key: key.to_owned(),
            collection: None,
            operation,
            has_lease: false,
            keeps_value: false,
            merge: None,
            bytes_variant: None,
        }
    }

    /// Whether `e` reports a value mismatch on this operation's key.
    pub(super) fn is_refused_by(&self, e: &Error) -> bool {
        let is_it = |d: &Detail| {
            d.code == errors::VALUE_DIFFERS.code
                && d.metadata.get("key") == Some(&errors::key_text(&self.key))
        };
        e.detail().is_some_and(is_it)
    }

    /// The same write, which leaves the key's time of expiry as it is. `verb` is its first word.
    fn keeping_ttl(self, verb: &str) -> Result<ParsedOperation, String> {
        if !["put", "incr", "cas", "patch"].contains(&verb) {
            return Err("keep-ttl must be followed by put, incr, cas or patch".into());
        }
        let bytes_variant = self.bytes_variant.map(Operation::keeping_ttl);
        Ok(ParsedOperation { operation: self.operation.keeping_ttl(), bytes_variant, ..self })
    }

    /// Switches to the variant with byte values. Returns false if there is none left to try.
    pub(super) fn switch_to_bytes(&mut self) -> bool {
        self.bytes_variant.take().map(|o| self.operation = o).is_some()
    }
}

fn invalid_operation(text: &str, why: &str) -> Diagnostic {
    let fix = "use get KEY, put KEY VALUE, put-for KEY TIME VALUE, patch KEY JSON, del KEY, incr KEY [N], cas KEY OLD NEW or ttl KEY TIME; \
               in a collection, start with 'in COLLECTION', which also allows put-with KEY LEASE VALUE; \
               for spaces in a key or around a value, use JSON: '[\"put\", \"a key\", \" a value \"]'";
    usage(format!("'{}' is not a valid operation", errors::abbreviate(text)), why, fix)
}

/// Parses one operation. Values are strings, or JSON with `is_json`. Trailing whitespace is part of a value.
pub(super) fn operation(text: &str, is_json: bool) -> Result<ParsedOperation, Diagnostic> {
    let parsed =
        if text.trim_start().starts_with('[') { parse_json(text) } else { parse_words(text, is_json) };
    parsed.map_err(|why| invalid_operation(text, &why))
}

/// Splits off the prefix `in COLLECTION`, if there is one.
fn split_collection(text: &str) -> (Option<&str>, &str) {
    let (IN, rest) = word(text) else { return (None, text) };
    let (name, rest) = word(rest);
    (Some(name), rest)
}

fn parse_words(text: &str, is_json: bool) -> Result<ParsedOperation, String> {
    let (collection, text) = split_collection(text);
    if collection.is_some() && word(text).1.is_empty() {
        return Err("'in' must be followed by a collection and an operation".into());
    }
    Ok(ParsedOperation { collection: collection.map(str::to_owned), ..parse_ttl_words(text, is_json)? })
}

fn parse_ttl_words(text: &str, is_json: bool) -> Result<ParsedOperation, String> {
    match word(text) {
        (KEEP_TTL, write) => parse_plain_words(write, is_json)?.keeping_ttl(word(write).0),
        _ => parse_plain_words(text, is_json),
    }
}

fn parse_plain_words(text: &str, is_json: bool) -> Result<ParsedOperation, String> {
    let (verb, rest) = word(text);
    let (key, rest) = word(rest);
    if key.is_empty() {
        return Err("it has no key".into());
    }
    if key.starts_with('"') && (key.len() == 1 || !key.ends_with('"')) {
        return Err("quotes do not group words, so the key would end at the first space".into());
    }
    let value = |v: &str| match is_json {
        false => Ok(Value::string(v)),
        true => crate::input::parse_json(v),
    };
    let is_alone = rest.trim().is_empty();
    let operation = match verb {
        "get" if is_alone => Operation::get(key),
        "del" if is_alone => Operation::delete(key, Condition::Always),
        "put" if !is_alone => Operation::put(key, &value(rest)?, Condition::Always),
        "put-for" => match word(rest) {
            (_, "") => return Err("it needs a time to live and a value".into()),
            (ttl, text) => put_for(key, ttl, &value(text)?)?,
        },
        "put-with" => match word(rest) {
            (_, "") => return Err("it needs the ID of a lease and a value".into()),
            (lease, text) => return put_with(key, parse_lease_id(lease), &value(text)?),
        },
        "patch" if !is_alone => return patch(key, rest),
        "ttl" => set_ttl(key, rest.trim())?,
        "incr" => {
            let by = if is_alone { "1" } else { rest.trim() };
            Operation::add_on_number(key, &Value::encode(&json::number(by)?))
        }
        "cas" => {
            let (old, new) = word(rest);
            if new.trim().is_empty() {
                return Err("it needs the old and the new value".into());
            }
            return Ok(cas(key, &value(old)?, &value(new)?));
        }
        "get" | "del" => return Err("it takes only a key".into()),
        "put" | "patch" => return Err("it has no value".into()),
        _ => {
            return Err(
                "it must start with get, put, put-for, put-with, patch, del, incr, cas, ttl, keep-ttl or in"
                    .into(),
            );
        }
    };
    Ok(ParsedOperation { keeps_value: matches!(verb, "get" | "ttl"), ..ParsedOperation::new(key, operation) })
}

/// Splits off the first word and the whitespace after it.
fn word(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn put_for(key: &str, ttl: &str, value: &Value) -> Result<Operation, String> {
    let ttl = duration(ttl).map_err(|why| format!("its time to live is not valid: {why}"))?;
    Ok(Operation::put_for(key, value, Condition::Always, ttl))
}

fn put_with(key: &str, lease: Result<i64, String>, value: &Value) -> Result<ParsedOperation, String> {
    let lease = lease.map_err(|why| format!("its lease is not valid: {why}"))?;
    let put = Operation::put_with(key, value, Condition::Always, lease);
    Ok(ParsedOperation { has_lease: true, ..ParsedOperation::new(key, put) })
}

fn set_ttl(key: &str, ttl: &str) -> Result<Operation, String> {
    let ttl = (ttl != "none").then(|| duration(ttl)).transpose();
    let ttl = ttl.map_err(|why| format!("it needs a time to live, or 'none': {why}"))?;
    Ok(Operation::set_ttl(key, ttl, Condition::Always))
}

fn patch(key: &str, text: &str) -> Result<ParsedOperation, String> {
    let patch = patch_text::parse(text, None).map_err(|e| format!("{}: {}", e.message, e.cause))?;
    if matches!(&patch, Patch::Merge(value) if patch_text::is_operation(value)) {
        return Err("a JSON Patch needs [ and ] around its operations".into());
    }
    let operation = Operation::patch(key, &patch, Condition::Always);
    let merge = if let Patch::Merge(value) = patch { Some(value) } else { None };
    Ok(ParsedOperation { merge, ..ParsedOperation::new(key, operation) })
}

fn cas(key: &str, old: &Value, new: &Value) -> ParsedOperation {
    let of_bytes = text_as_bytes(old).map(|old_bytes| {
        Operation::test_and_set(key, &old_bytes, &text_as_bytes(new).unwrap_or_else(|| new.clone()))
    });
    ParsedOperation {
        bytes_variant: of_bytes,
        ..ParsedOperation::new(key, Operation::test_and_set(key, old, new))
    }
}

/// `["put", KEY, VALUE]`, with values of any type.
fn parse_json(text: &str) -> Result<ParsedOperation, String> {
    let all = crate::input::read_json(text)?;
    match all.as_array().map(Vec::as_slice).unwrap_or_default() {
        [first, Json::String(name), rest @ ..] if first == IN && !name.is_empty() => {
            Ok(ParsedOperation { collection: Some(name.clone()), ..parse_ttl_array(rest)? })
        }
        all => parse_ttl_array(all),
    }
}

fn parse_ttl_array(all: &[Json]) -> Result<ParsedOperation, String> {
    match all {
        [first, write @ ..] if first == KEEP_TTL => {
            parse_array(write)?.keeping_ttl(write.first().and_then(Json::as_str).unwrap_or_default())
        }
        all => parse_array(all),
    }
}

fn parse_array(all: &[Json]) -> Result<ParsedOperation, String> {
    let value = |j: &Json| json::parse(&j.to_string());
    let (verb, key, values) = match all {
        [Json::String(verb), Json::String(key), values @ ..] if !key.is_empty() => {
            (verb.as_str(), key, values)
        }
        _ => {
            return Err("the array must start with two strings: the operation and the key".into());
        }
    };
    let operation = match (verb, values) {
        ("get", []) => Operation::get(key),
        ("del", []) => Operation::delete(key, Condition::Always),
        ("put", [v]) => Operation::put(key, &value(v)?, Condition::Always),
        ("put-for", [Json::String(ttl), v]) => put_for(key, ttl, &value(v)?)?,
        ("put-with", [Json::String(lease), v]) => return put_with(key, parse_lease_id(lease), &value(v)?),
        ("ttl", [Json::String(ttl)]) => set_ttl(key, ttl)?,
        ("patch", [document]) => return patch(key, &document.to_string()),
        ("incr", []) => Operation::add_on_number(key, &Value::encode(&Data::Int(1.into()))),
        ("incr", [by @ Json::Number(_)]) => Operation::add_on_number(key, &value(by)?),
        ("cas", [old, new]) => return Ok(cas(key, &value(old)?, &value(new)?)),
        _ => {
            return Err(format!(
                "{verb} does not accept {} after the key",
                errors::count_text(values.len(), "such value")
            ));
        }
    };
    Ok(ParsedOperation { keeps_value: matches!(verb, "get" | "ttl"), ..ParsedOperation::new(key, operation) })
}

/// The lines of a file with their numbers, without empty ones and those that start with `#`.
fn operation_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = (1..).zip(text.lines().map(|l| l.strip_suffix('\r').unwrap_or(l)));
    lines.filter(|(_, l)| !l.trim().is_empty() && !l.trim_start().starts_with('#'))
}

/// Parses one operation per line.
pub fn parse_lines(text: &str, is_json: bool) -> Result<Vec<ParsedOperation>, Diagnostic> {
    let one = |(number, line)| {
        operation(line, is_json)
            .map_err(|e| Diagnostic { message: format!("line {number}: {}", e.message), ..e })
    };
    operation_lines(text).map(one).collect()
}

/// Warnings about a file of plain values that its author may have meant differently. Scripts may rely on such
/// values, so they are not refused.
pub(super) fn warnings(text: &str) -> Vec<String> {
    let first = |is_doubtful: fn(&str) -> bool, what: &str| {
        let has_value = |line: &str| {
            matches!(word(split_collection(line).1).0, "put" | "put-for" | "put-with" | "cas" | KEEP_TTL)
        };
        let (number, _) = operation_lines(text).find(|(_, line)| has_value(line) && is_doubtful(line))?;
        Some(format!("line {number}: {what}; if that is intended, write the operation as JSON"))
    };
    let blanks =
        first(|line| line.ends_with(char::is_whitespace), "the blanks at its end are part of the value");
    let comment = first(|line| line.contains(" # "), "'#' starts no comment here, and is part of the value");
    blanks.into_iter().chain(comment).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_text_is_an_operation_or_an_error(
            text in "(.{0,20}|(in|get|put|put-for|put-with|patch|del|incr|cas|\\[|\\]|\\{|\\}|\"|,|:|k|-?[0-9]{1,30}|1e[0-9]{1,9}| ){0,12})",
            is_json: bool,
        ) {
            if let Ok(written) = operation(&text, is_json) {
                prop_assert!(!written.key.is_empty(), "{}", text);
            }
        }
    }

    fn same(text: &str, key: &str, expected: &Operation) {
        let written = operation(text, false).expect(text);
        assert_eq!((written.key.as_str(), &written.operation), (key, expected), "{text:?}");
    }

    #[test]
    fn blanks_at_the_end_of_a_value_belong_to_it() {
        let put = |key: &str, v: &str| Operation::put(key, &Value::string(v), Condition::Always);
        same("put b hello world", "b", &put("b", "hello world"));
        same("  put   b   hello ", "b", &put("b", "hello "));
        same("put b a\tb\n", "b", &put("b", "a\tb\n"));
        same("cas b x y ", "b", &Operation::test_and_set("b", &Value::string("x"), &Value::string("y ")));
        same("get a ", "a", &Operation::get("a"));
        same("incr a -5 ", "a", &Operation::add_on_number("a", &Value::int(-5)));
    }

    #[test]
    fn a_file_gets_a_warning_if_a_value_ends_in_blanks_or_seems_to_have_a_comment() {
        let clean = "# a # b \r\nput a #fff\r\nget a \n[\"put\", \"a\", \"1 # 2 \"] \n";
        assert_eq!(warnings(clean), Vec::<String>::new());
        let found = warnings("get a\nput a one \r\nput b two # note\nput c three \n");
        assert!(
            found[0].starts_with("line 2: the blanks") && found[1].starts_with("line 3: '#'"),
            "{found:?}"
        );
    }

    #[test]
    fn json_can_name_every_key_and_value() {
        let put = |key: &str, v: &Value| Operation::put(key, v, Condition::Always);
        same(r#"["put", "a key", " v "]"#, "a key", &put("a key", &Value::string(" v ")));
        same(r#"["put", "k", ""]"#, "k", &put("k", &Value::string("")));
        same(r#" ["put", "k", 5]"#, "k", &put("k", &Value::int(5)));
        same(r#"["keep-ttl", "put", "k", 5]"#, "k", &put("k", &Value::int(5)).keeping_ttl());
        same(r#"["ttl", "k", "none"]"#, "k", &Operation::set_ttl("k", None, Condition::Always));
        same(r#"["get", "a key"]"#, "a key", &Operation::get("a key"));
        same(r#"["incr", "k"]"#, "k", &Operation::add_on_number("k", &Value::int(1)));
        same(r#"["cas", "k", 1, 2]"#, "k", &Operation::test_and_set("k", &Value::int(1), &Value::int(2)));
    }

    #[test]
    fn any_operation_can_name_its_collection() {
        let v = Value::string("v");
        let leased = Operation::put_with("k", &v, Condition::Always, 31);
        for (text, expected) in [
            ("in c get k", &Operation::get("k")),
            ("in c keep-ttl put k v", &Operation::put("k", &v, Condition::Always).keeping_ttl()),
            ("in c put-with k 1f v", &leased),
            (r#"["in", "c", "put-with", "k", "1f", "v"]"#, &leased),
        ] {
            same(text, "k", expected);
            assert_eq!(operation(text, false).expect(text).collection.as_deref(), Some("c"));
        }
        assert_eq!(warnings("in c put a one \n").len(), 1);
    }

    #[test]
    fn invalid_operations_are_rejected() {
        for good in ["get a", "put a b c", "del a", "incr a", "incr a -5", "cas a 1 2"] {
            assert!(operation(good, false).is_ok(), "{good}");
        }
        for bad in [
            "get",
            "put a",
            "put a ",
            "frob a",
            "ttl a",
            "keep-ttl get a",
            "keep-ttl keep-ttl put a b",
            r#"["keep-ttl", "put-for", "a", "1s", 1]"#,
            "cas a 1",
            "in",
            "in c",
            "in put a b",
            "in c in d get a",
            "keep-ttl in c put a b",
            "in c put-with a 1f",
            "in c put-with a 0 v",
            "in c keep-ttl put-with a 1f v",
            r#"["in", "", "get", "a"]"#,
            r#"["in", "c"]"#,
            "get a b",
            "incr a x",
            "",
            "[",
            "[]",
            "put \"a key\" v",
            r#"["get"]"#,
            r#"["get", "a", 1]"#,
            r#"["put", "", 1]"#,
            r#"["incr", "a", "1"]"#,
        ] {
            let e = operation(bad, false).map(drop).expect_err(bad);
            assert_eq!(e.code.exit, errors::Exit::Usage);
        }
        assert!(operation("put a {\"x\": 1}", true).is_ok());
        assert!(operation("put a {", true).is_err());
    }

    #[test]
    fn a_file_has_one_operation_per_line() {
        let all = parse_lines("# money\r\nincr alice -10\r\n\r\nput note paid \n", false).expect("valid");
        assert_eq!(all.iter().map(|w| w.key.as_str()).collect::<Vec<_>>(), ["alice", "note"]);
        assert_eq!(all[1].operation, Operation::put("note", &Value::string("paid "), Condition::Always));
        let bad = parse_lines("get a\n\nfrob b\n", false).expect_err("no operation");
        assert!(bad.message.starts_with("line 3: "), "{bad}");
    }
}
