//! Parses the JSON text of a patch.

use crate::input;
use clap::ValueEnum;
use client::{Patch, Value};
use core::fmt;
use errors::Diagnostic;
use serde::de::{Deserialize, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};
use std::collections::BTreeSet;
use store::value::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PatchFormat {
    /// JSON Merge Patch (RFC 7396)
    Merge,
    /// JSON Patch (RFC 6902)
    Json,
}

/// An operation of a JSON Patch. The RFC forbids duplicate members, of which a JSON parser would silently
/// keep the last.
struct UniqueMembers;

impl<'de> Deserialize<'de> for UniqueMembers {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<UniqueMembers, D::Error> {
        from.deserialize_map(UniqueMembers)
    }
}

impl<'de> Visitor<'de> for UniqueMembers {
    type Value = UniqueMembers;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with \"op\" and \"path\"")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<UniqueMembers, A::Error> {
        let mut names = BTreeSet::new();
        while let Some((name, IgnoredAny)) = members.next_entry::<String, _>()? {
            if let Some(name) = names.replace(name) {
                return Err(A::Error::custom(format!(
                    "an operation has \"{}\" twice",
                    errors::key_text(&name)
                )));
            }
        }
        Ok(UniqueMembers)
    }
}

/// The names of the operations of a JSON Patch.
const OPERATION_NAMES: [&str; 6] = ["add", "remove", "replace", "move", "copy", "test"];

/// Whether an object is probably meant as one operation of a JSON Patch, even a mistaken one.
pub(crate) fn is_operation(value: &Value) -> bool {
    let View::Object(members) = value.view() else { return false };
    let text = |name| match members.clone().find(|(member, _)| *member == name) {
        Some((_, View::String(text))) => Some(text),
        _ => None,
    };
    let Some((op, path)) = text("op").zip(text("path")) else { return false };
    let has_only_its_members =
        members.clone().all(|(name, _)| ["op", "path", "from", "value"].contains(&name));
    OPERATION_NAMES.contains(&op) || has_only_its_members && path.starts_with('/')
}

pub(crate) fn parse(text: &str, format: Option<PatchFormat>) -> Result<Patch, Diagnostic> {
    let invalid = |cause: String| {
        let fix = "pass an object such as '{\"a\": 1}' or a list of operations; see 'kvnode patch --help'";
        Diagnostic::new(errors::VALUE_MALFORMED, "the patch is not valid", cause, fix)
    };
    let value = input::parse_json(text).map_err(invalid)?;
    match (format, value.type_name()) {
        (Some(PatchFormat::Json), "object") if is_operation(&value) => Err(Diagnostic {
            fix: "put [ and ] around it; to set members named \"op\" and \"path\", use --type merge"
                .to_owned(),
            ..invalid("it is an operation of a JSON Patch without the brackets of its list".to_owned())
        }),
        (Some(PatchFormat::Merge), _) | (None, "object") => Ok(Patch::Merge(value)),
        (Some(PatchFormat::Json), _) | (None, "list") => {
            serde_json::from_str::<Vec<UniqueMembers>>(text).map_err(|e| invalid(e.to_string()))?;
            Ok(Patch::Operations(value))
        }
        (None, other) => Err(invalid(format!("it is of type {other}, and would replace the whole document"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn the_format_follows_from_the_type_unless_it_is_given() {
        assert_matches!(parse("{}", None), Ok(Patch::Merge(_)));
        assert_matches!(parse("[]", None), Ok(Patch::Operations(_)));
        assert_matches!(parse("[1]", Some(PatchFormat::Merge)), Ok(Patch::Merge(_)));
        assert!(parse("null", None).is_err() && parse("{}", Some(PatchFormat::Json)).is_err());
    }

    #[test]
    fn an_operation_without_brackets_is_recognized_and_a_document_with_similar_members_is_not() {
        for operation in
            [r#"{"op": "remove", "path": "a", "note": 1}"#, r#"{"op": "append", "path": "/a", "value": 1}"#]
        {
            let as_json_patch = parse(operation, Some(PatchFormat::Json));
            assert!(as_json_patch.is_err_and(|e| e.cause.contains("brackets")), "{operation}");
            assert_matches!(parse(operation, None), Ok(Patch::Merge(_)));
        }
        for document in
            [r#"{"op": "add"}"#, r#"{"path": "/tmp"}"#, r#"{"op": "GET", "path": "/", "status": 200}"#]
        {
            assert!(!is_operation(&input::parse_json(document).unwrap()), "{document}");
        }
    }

    #[test]
    fn example_a_13_of_rfc_6902_is_refused() {
        let refused = parse(r#"[{"op": "add", "path": "/baz", "value": "qux", "op": "remove"}]"#, None);
        assert!(refused.is_err_and(|e| e.cause.contains("\"op\" twice")));
    }
}
