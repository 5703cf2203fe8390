//! The examples of the RFCs, the limits, and a comparison with a straightforward implementation on trees.

use super::*;
use crate::change::{ChangeOutcome, ChangeRefusal};
use crate::value::{DEPTH_MAX, Data};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde_json::{Value as Json, json};
use std::assert_matches;
use std::collections::BTreeMap;

fn data(json: &Json) -> Data {
    match json {
        Json::Null => Data::Null,
        Json::Bool(b) => Data::Bool(*b),
        Json::Number(n) => {
            n.as_i64().map_or_else(|| Data::Double(n.as_f64().unwrap()), |i| Data::Int(i.into()))
        }
        Json::String(s) => Data::String(s.clone()),
        Json::Array(all) => Data::List(all.iter().map(data).collect()),
        Json::Object(all) => {
            Data::Object(all.iter().map(|(name, json)| (name.clone(), data(json))).collect())
        }
    }
}

fn value(json: &Json) -> Value {
    Value::encode(&data(json))
}

fn patched(document: &Value, patch: &Patch) -> Result<Value, PatchReason> {
    match patch.apply(Some(document)) {
        ChangeOutcome::Write(Some(new)) => Ok(new),
        ChangeOutcome::Unchanged => Ok(document.clone()),
        ChangeOutcome::Refused(ChangeRefusal::Patch(error)) => Err(error.reason),
        other @ (ChangeOutcome::Write(None) | ChangeOutcome::Refused(_)) => panic!("{other:?}"),
    }
}

fn run(document: &Json, operations: &Json) -> Result<Value, PatchReason> {
    patched(&value(document), &Patch::Operations(value(operations)))
}

#[test]
fn the_examples_of_rfc_7396_pass() {
    let article = json!({
        "title": "Goodbye!", "author": {"givenName": "John", "familyName": "Doe"},
        "tags": ["example", "sample"], "content": "This will be unchanged"
    });
    let edit = json!({
        "title": "Hello!", "phoneNumber": "+01-123-456-7890", "author": {"familyName": null}, "tags": ["example"]
    });
    let edited = json!({
        "title": "Hello!", "author": {"givenName": "John"}, "tags": ["example"],
        "content": "This will be unchanged", "phoneNumber": "+01-123-456-7890"
    });
    let examples = json!([
        // Sections 1 and 3.
        [{"a": "b", "c": {"d": "e", "f": "g"}}, {"a": "z", "c": {"f": null}}, {"a": "z", "c": {"d": "e"}}],
        [article, edit, edited],
        // Appendix A.
        [{"a": "b"}, {"a": "c"}, {"a": "c"}],
        [{"a": "b"}, {"b": "c"}, {"a": "b", "b": "c"}],
        [{"a": "b"}, {"a": null}, {}],
        [{"a": "b", "b": "c"}, {"a": null}, {"b": "c"}],
        [{"a": ["b"]}, {"a": "c"}, {"a": "c"}],
        [{"a": "c"}, {"a": ["b"]}, {"a": ["b"]}],
        [{"a": {"b": "c"}}, {"a": {"b": "d", "c": null}}, {"a": {"b": "d"}}],
        [{"a": [{"b": "c"}]}, {"a": [1]}, {"a": [1]}],
        [["a", "b"], ["c", "d"], ["c", "d"]],
        [{"a": "b"}, ["c"], ["c"]],
        [{"a": "foo"}, null, null],
        [{"a": "foo"}, "bar", "bar"],
        [{"e": null}, {"a": 1}, {"e": null, "a": 1}],
        [[1, 2], {"a": "b", "c": null}, {"a": "b"}],
        [{}, {"a": {"bb": {"ccc": null}}}, {"a": {"bb": {}}}]
    ]);
    for example in examples.as_array().unwrap() {
        let result = patched(&value(&example[0]), &Patch::Merge(value(&example[1])));
        assert_eq!(result, Ok(value(&example[2])), "{example}");
    }
}

/// Example A.13 has a duplicate member, which only JSON text can have. The command line's tests cover it.
#[test]
fn the_successful_examples_of_rfc_6902_pass() {
    let examples = json!([
        // Section 3, whose document is not given.
        [{"a": {"b": {"c": "foo"}}}, [
            {"op": "test", "path": "/a/b/c", "value": "foo"}, {"op": "remove", "path": "/a/b/c"},
            {"op": "add", "path": "/a/b/c", "value": ["foo", "bar"]}, {"op": "replace", "path": "/a/b/c", "value": 42},
            {"op": "move", "from": "/a/b/c", "path": "/a/b/d"}, {"op": "copy", "from": "/a/b/d", "path": "/a/b/e"}
        ], {"a": {"b": {"d": 42, "e": 42}}}],
        // Section 4.1.
        [{"a": {"foo": 1}}, [{"op": "add", "path": "/a/b", "value": 2}], {"a": {"foo": 1, "b": 2}}],
        // A.1 to A.8, A.10, A.11, A.14 and A.16.
        [{"foo": "bar"}, [{"op": "add", "path": "/baz", "value": "qux"}], {"baz": "qux", "foo": "bar"}],
        [{"foo": ["bar", "baz"]}, [{"op": "add", "path": "/foo/1", "value": "qux"}], {"foo": ["bar", "qux", "baz"]}],
        [{"baz": "qux", "foo": "bar"}, [{"op": "remove", "path": "/baz"}], {"foo": "bar"}],
        [{"foo": ["bar", "qux", "baz"]}, [{"op": "remove", "path": "/foo/1"}], {"foo": ["bar", "baz"]}],
        [{"baz": "qux", "foo": "bar"}, [{"op": "replace", "path": "/baz", "value": "boo"}], {"baz": "boo", "foo": "bar"}],
        [
            {"foo": {"bar": "baz", "waldo": "fred"}, "qux": {"corge": "grault"}},
            [{"op": "move", "from": "/foo/waldo", "path": "/qux/thud"}],
            {"foo": {"bar": "baz"}, "qux": {"corge": "grault", "thud": "fred"}}
        ],
        [
            {"foo": ["all", "grass", "cows", "eat"]},
            [{"op": "move", "from": "/foo/1", "path": "/foo/3"}],
            {"foo": ["all", "cows", "eat", "grass"]}
        ],
        [
            {"baz": "qux", "foo": ["a", 2, "c"]},
            [{"op": "test", "path": "/baz", "value": "qux"}, {"op": "test", "path": "/foo/1", "value": 2}],
            {"baz": "qux", "foo": ["a", 2, "c"]}
        ],
        [
            {"foo": "bar"},
            [{"op": "add", "path": "/child", "value": {"grandchild": {}}}],
            {"foo": "bar", "child": {"grandchild": {}}}
        ],
        [{"foo": "bar"}, [{"op": "add", "path": "/baz", "value": "qux", "xyz": 123}], {"foo": "bar", "baz": "qux"}],
        [{"/": 9, "~1": 10}, [{"op": "test", "path": "/~01", "value": 10}], {"/": 9, "~1": 10}],
        [{"foo": ["bar"]}, [{"op": "add", "path": "/foo/-", "value": ["abc", "def"]}], {"foo": ["bar", ["abc", "def"]]}]
    ]);
    for example in examples.as_array().unwrap() {
        assert_eq!(run(&example[0], &example[1]), Ok(value(&example[2])), "{example}");
    }
}

#[test]
fn the_failing_examples_of_rfc_6902_fail() {
    use PatchReason::{PathNotFound, TestFailed};
    let replace_then_test = json!([{"op": "replace", "path": "/a/b/c", "value": 42}, {"op": "test", "path": "/a/b/c", "value": "C"}]);
    // Sections 4.1 and 5, then A.9, A.12 and A.15.
    for (document, operations, reason) in [
        (json!({"q": {"bar": 2}}), json!([{"op": "add", "path": "/a/b", "value": 1}]), PathNotFound),
        (json!({"a": {"b": {"c": "C"}}}), replace_then_test, TestFailed),
        (json!({"baz": "qux"}), json!([{"op": "test", "path": "/baz", "value": "bar"}]), TestFailed),
        (json!({"foo": "bar"}), json!([{"op": "add", "path": "/baz/bat", "value": "qux"}]), PathNotFound),
        (json!({"/": 9, "~1": 10}), json!([{"op": "test", "path": "/~01", "value": "10"}]), TestFailed),
    ] {
        assert_eq!(run(&document, &operations), Err(reason), "{operations}");
    }
}

#[test]
fn malformed_operations_and_indexes_are_refused() {
    for (operation, reason) in [
        (json!(1), PatchReason::NotOperations),
        (json!({"path": "/0"}), PatchReason::UnknownOp),
        (json!({"op": "add", "path": "/0"}), PatchReason::NoValue),
        (json!({"op": "remove", "path": "0"}), PatchReason::InvalidPath),
        (json!({"op": "remove", "path": "/~2"}), PatchReason::InvalidPath),
        (json!({"op": "remove", "path": ""}), PatchReason::RootRemoved),
        (json!({"op": "copy", "path": "/0"}), PatchReason::InvalidFrom),
        (json!({"op": "move", "from": "/0", "path": "/0/0"}), PatchReason::MovedIntoItself),
        (json!({"op": "move", "from": "/2", "path": "/2"}), PatchReason::FromNotFound),
        (json!({"op": "remove", "path": "/01"}), PatchReason::PathNotFound),
        (json!({"op": "remove", "path": "/+1"}), PatchReason::PathNotFound),
        (json!({"op": "remove", "path": "/-"}), PatchReason::PathNotFound),
        (json!({"op": "add", "path": "/3", "value": 1}), PatchReason::PathNotFound),
        (json!({"op": "add", "path": "/18446744073709551615", "value": 1}), PatchReason::PathNotFound),
    ] {
        assert_eq!(run(&json!([[0], 1]), &json!([operation])), Err(reason), "{operation}");
    }
}

#[test]
fn numbers_are_tested_by_their_exact_value() {
    let passes =
        |a: Json, b: Json| run(&json!([[a]]), &json!([{"op": "test", "path": "/0", "value": [b]}])).is_ok();
    assert!(
        passes(json!(1), json!(1.0))
            && passes(json!(-0.0), json!(0))
            && passes(json!(-3e18), json!(-3_000_000_000_000_000_000_i64))
    );
    assert!(
        !passes(json!(1), json!(1.5))
            && !passes(json!(9_007_199_254_740_993_i64), json!(9_007_199_254_740_992.0))
    );
    assert_eq!([f64::INFINITY, f64::NAN, 5e-324].map(operations::exact_integer), [None, None, None]);
}

#[test]
fn only_a_merge_patch_creates_a_key_and_none_replaces_text() {
    let merge = Patch::Merge(value(&json!({"a": 1, "b": null})));
    assert_eq!(merge.apply(None), ChangeOutcome::Write(Some(value(&json!({"a": 1})))));
    assert_eq!(merge.apply(Some(&value(&json!({"a": 1})))), ChangeOutcome::Unchanged);
    assert_eq!(
        Patch::Operations(value(&json!([]))).apply(None),
        ChangeOutcome::Refused(ChangeRefusal::NotFound)
    );
    for text in [Value::string("{}"), Value::bytes(b"{}")] {
        assert_matches!(merge.apply(Some(&text)), ChangeOutcome::Refused(ChangeRefusal::WrongType { .. }));
    }
}

#[test]
fn growth_depth_and_work_are_bounded() {
    let repeated = |operation: Json, times: usize| Json::Array(vec![operation; times]);
    let doubling = repeated(json!({"op": "copy", "from": "", "path": "/-"}), 64);
    assert_eq!(run(&json!([1]), &doubling), Err(PatchReason::TooMuchCopied));
    assert_eq!(Patch::Operations(value(&doubling)).amplification_bytes(), COPIED_BYTES_MAX);

    let nested = (0..DEPTH_MAX).fold(json!(1), |inner, _| json!([inner]));
    assert_eq!(run(&nested, &json!([{"op": "copy", "from": "", "path": "/-"}])), Err(PatchReason::TooDeep));

    let test = json!({"op": "test", "path": "/0", "value": 1});
    assert!(run(&json!([1]), &repeated(test.clone(), OPERATIONS_MAX)).is_ok());
    assert_eq!(
        run(&json!([1]), &repeated(test.clone(), OPERATIONS_MAX + 1)),
        Err(PatchReason::TooManyOperations)
    );
    let large = json!("x".repeat(1 << 20));
    assert_eq!(run(&json!([1, large]), &repeated(test, 64)), Err(PatchReason::TooMuchWork));
    let deep = Patch::Merge(value(&(0..70).fold(large, |inner, _| json!({"a": inner}))));
    assert_eq!(patched(&value(&json!({})), &deep), Err(PatchReason::TooMuchWork));
}

/// Documents with few distinct names, and with strings whose lengths are near the first size step of a length
/// prefix.
fn any_data() -> impl Strategy<Value = Data> {
    let text = (100..130_usize).prop_map(|length| Data::String("x".repeat(length)));
    let leaf = prop_oneof![Just(Data::Null), (0..3).prop_map(|i: i32| Data::Int(i.into())), text];
    leaf.prop_recursive(4, 32, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Data::List),
            btree_map("[01~/]?", inner, 0..4).prop_map(Data::Object)
        ]
    })
}

fn merged(target: Option<Data>, patch: Data) -> Data {
    let Data::Object(changes) = patch else { return patch };
    let mut members = if let Some(Data::Object(members)) = target { members } else { BTreeMap::new() };
    for (name, change) in changes {
        let old = members.remove(&name);
        if change != Data::Null {
            members.insert(name, merged(old, change));
        }
    }
    Data::Object(members)
}

fn child<'a>(parent: &'a mut Data, token: &String) -> Option<&'a mut Data> {
    if let Data::List(all) = parent {
        all.get_mut(token.parse::<usize>().ok()?)
    } else if let Data::Object(all) = parent {
        all.get_mut(token)
    } else {
        None
    }
}

/// Adds `new` at `path`, or removes and returns what is there. `None` if that is impossible.
fn edit(document: &mut Data, path: &[String], new: Option<Data>) -> Option<Data> {
    let (last, parents) = path.split_last()?;
    match (parents.iter().try_fold(document, child)?, new) {
        (Data::Object(all), Some(new)) => all.insert(last.clone(), new).or(Some(Data::Null)),
        (Data::Object(all), None) => all.remove(last),
        (Data::List(all), Some(new)) => {
            let at = if last == "-" { all.len() } else { last.parse().ok().filter(|at| *at <= all.len())? };
            all.insert(at, new);
            Some(Data::Null)
        }
        (Data::List(all), None) => last.parse().ok().filter(|at| *at < all.len()).map(|at| all.remove(at)),
        _ => None,
    }
}

fn expected(mut document: Data, op: &str, path: &[String], from: &[String], new: Data) -> Option<Data> {
    let d = &mut document;
    let added = match op {
        "add" => Some(new),
        "remove" => edit(d, path, None).map(|_| None)?,
        "replace" => edit(d, path, None).map(|_| Some(new))?,
        "move" if path.starts_with(from) && path != from => return None,
        "move" => Some(edit(d, from, None)?),
        "copy" => Some(from.iter().try_fold(&mut *d, child)?.clone()),
        _ => (*path.iter().try_fold(&mut *d, child)? == new).then_some(None)?,
    };
    if added.is_some() {
        edit(d, path, added)?;
    }
    Some(document)
}

fn any_path() -> impl Strategy<Value = Vec<String>> {
    vec(prop_oneof![6 => "[01]", 1 => "[2~/-]?"], 1..4)
}

proptest! {
    #[test]
    fn merging_encodings_equals_merging_trees(target in any_data(), patch in any_data()) {
        let wrap = |data| Data::Object([("a".to_owned(), data)].into());
        let result = patched(&Value::encode(&wrap(target.clone())), &Patch::Merge(Value::encode(&wrap(patch.clone()))));
        prop_assert_eq!(result, Ok(Value::encode(&merged(Some(wrap(target)), wrap(patch)))));
    }

    #[test]
    fn editing_encodings_equals_editing_trees(
        elements in vec(any_data(), 2..4),
        steps in vec(("add|remove|replace|move|copy|test", any_path(), any_path(), any_data()), 1..24),
    ) {
        let mut document = Data::List(elements);
        let escaped = |token: &String| format!("/{}", token.replace('~', "~0").replace('/', "~1"));
        let pointer = |path: &[String]| Data::String(path.iter().map(escaped).collect());
        for (op, path, from, new) in steps {
            let members =
                [("op", Data::String(op.clone())), ("path", pointer(&path)), ("from", pointer(&from)), ("value", new.clone())];
            let operation = Data::Object(members.map(|(name, data)| (name.to_owned(), data)).into());
            let patch = Patch::Operations(Value::encode(&Data::List(vec![operation])));
            let next = expected(document.clone(), &op, &path, &from, new);
            prop_assert_eq!(patched(&Value::encode(&document), &patch).ok(), next.as_ref().map(Value::encode));
            document = next.unwrap_or(document);
        }
    }
}
