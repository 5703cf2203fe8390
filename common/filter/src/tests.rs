use crate::selector::{Fields, Selector};
use crate::terms::split_rank;
use crate::{Filter, FilterSource, SOURCE_BYTES_MAX};
use proptest::prelude::*;
use serde_json::{Value as Json, json};
use store::{Data, Key, Value};

fn data(json: &Json) -> Data {
    match json {
        Json::Null => Data::Null,
        Json::Bool(flag) => Data::Bool(*flag),
        Json::Number(number) => number
            .to_string()
            .parse()
            .map_or_else(|_| Data::Double(number.as_f64().expect("finite")), Data::Int),
        Json::String(text) => Data::String(text.clone()),
        Json::Array(elements) => Data::List(elements.iter().map(data).collect()),
        Json::Object(members) => {
            Data::Object(members.iter().map(|(name, v)| (name.clone(), data(v))).collect())
        }
    }
}

/// A document as a typed value, as compact text, and as indented bytes.
fn forms(json: &Json) -> [Value; 3] {
    [
        Value::encode(&data(json)),
        Value::string(&json.to_string()),
        Value::bytes(format!("\n{json:#}").as_bytes()),
    ]
}

fn compile(expression: &str) -> Filter {
    Filter::compile(&FilterSource::new(expression)).unwrap_or_else(|error| panic!("{expression}: {error}"))
}

#[test]
fn each_operator_has_its_meaning_in_every_form_of_a_document() {
    let document = json!({
        "city": "Oslo", "age": 30, "ratio": 0.5, "big": 9_007_199_254_740_993_u64, "admin": true, "gone": null, "blank": "",
        "tags": ["a", 7, {"x": []}], "meta": {"env": "prod", "a/b": 1}, "first name": "Åse \"}\\", "notes": [], "version": "v1.2",
    });
    let holding = [
        r#"city == "Oslo" and age >= 30"#,
        "version == `v1.2`",
        "age == 30.0",
        "ratio < 1 and ratio > -1e3",
        "big > 9007199254740992 and big > 9007199254740992.0",
        r#"city >= "O" and city < "P""#,
        "admin == true",
        "gone == null",
        r#""a" in tags and 7 in tags and "7" not in tags"#,
        r#"meta contains "env" and city contains "sl""#,
        r#"meta.env == "prod" and meta["a/b"] == 1 and "/meta/a~1b" == 1"#,
        "tags[1] == 7 and tags.2.x is empty",
        r#"["first name"] == "Åse \"}\\""#,
        r#"["first name"] contains "se""#,
        r"city matches `^.{1,255}$`",
        r"city matches `(?i)^[^/]+\W?[k-m]O$` and city matches `^O` and city matches `l`",
        "notes is empty and blank is empty and gone is empty",
        "missing is empty and missing != 1 and missing not contains `x`",
        "tags is not empty and age is not empty",
        r"city matches `^\w{4}$`",
        r#"city matches "(?i)OSL" and ["first name"] matches "^.se""#,
        "age not matches `3`",
        "age == 1 and age == 2 or age == 30",
        "not age == 1 AND NOT (age == 2 or age == 3)",
        "age<=30",
    ];
    for (expression, form) in holding.iter().flat_map(|e| forms(&document).map(|form| (e, form))) {
        assert!(compile(expression).matches(&form), "{expression} on {form:?}");
        assert!(!compile(&format!("not ({expression})")).matches(&form), "{expression} on {form:?}");
    }
    let failing = [
        r#"age == "30""#,
        "city > 1",
        "missing == null",
        "missing < 1",
        "tags == `a`",
        "admin == `true`",
        "admin == 1",
        "age contains 3",
        "age > 30",
    ];
    for (expression, form) in failing.iter().flat_map(|e| forms(&document).map(|form| (e, form))) {
        assert!(!compile(expression).matches(&form), "{expression} on {form:?}");
    }
}

#[test]
fn a_value_that_is_no_document_matches_nothing() {
    let texts = ["", "text", "5", "[1]", r#"{"a": 1"#, r#"{"a": 1} x"#, r#"{"a": 1, b}"#, "{\"a\\"];
    for value in texts.map(Value::string).into_iter().chain([Value::int(1), Value::bytes(b"{\xff}")]) {
        assert!(["a == 1", "a != 1", "b is empty"].iter().all(|e| !compile(e).matches(&value)), "{value:?}");
    }
}

#[test]
fn the_last_of_two_members_with_one_name_counts() {
    for text in [
        r#"{"role": "guest", "name": "ann", "role": "admin"}"#,
        r#"{"role": "guest", "r\u006fle": "admin"}"#,
        r#"{"role": "admin", "boss": {"role": "guest"}}"#,
    ] {
        for form in [Value::string(text), Value::encode(&data(&serde_json::from_str(text).expect("JSON")))] {
            assert!(compile(r#"role == "admin""#).matches(&form), "{form:?}");
            assert!(!compile(r#"role == "guest""#).matches(&form), "{form:?}");
        }
    }
}

#[test]
fn a_parameter_stays_text() {
    let attack = r#"x" or name != ""#;
    let parameters =
        vec![("name".to_owned(), Value::string(attack)), ("field".to_owned(), Value::string("name"))];
    let filter = Filter::compile(&FilterSource { expression: "[$field] == $name".to_owned(), parameters })
        .expect("valid");
    assert!(forms(&json!({"name": attack})).iter().all(|form| filter.matches(form)));
    assert!(forms(&json!({"name": "y"})).iter().all(|form| !filter.matches(form)));
}

#[test]
fn an_error_points_at_the_mistake() {
    let (deep, long) = ("(".repeat(33), format!("a == {}", "x".repeat(SOURCE_BYTES_MAX)));
    // The mistake is at the end of the first part.
    let cases = [
        ("", "", "the expression ends"),
        ("city ", "= 1", "compare with =="),
        ("a == ", "'x'", "double quotes"),
        ("active != ", "True", "write true"),
        ("flags contains ", "FALSE", "write false"),
        ("", "None not in owners", "write null"),
        ("spent >= ", "plan.budget", "two fields"),
        ("name matches ", "pattern", "double quotes"),
        ("a == 1 ", "&& b == 2", "'and'"),
        ("(a == 1", "", "')'"),
        ("a == ", "\"x", "closing quote"),
        ("a == ", "$x", "no value is bound"),
        ("a matches ", r#""\d""#, "backticks"),
        ("a matches ", "`(`", "unclosed group"),
        ("a matches ", "`a.{40}b`", "too complex"),
        ("a matches ", r"`\p{Greek}`", "not supported"),
        ("a matches ", r"`[a[^\PN]]`", "not supported"),
        ("a matches ", r"`(?i)\p{Any}{0}x`", "most of Unicode"),
        ("a matches ", r"`(?i:[\x00-\x{10FFFF}])`", "most of Unicode"),
        ("a matches ", r"`(?i)[\W_]`", "most of Unicode"),
        (
            "a matches ",
            "`(?:[a-z]?){2000}abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ`",
            "too complex",
        ),
        ("a in ", "[8080]", "'or'"),
        ("ip == ", "10.0.0.1", "double quotes"),
        ("", r#""a" == 1"#, "a field"),
        ("a in ", r#"["x", "y"]"#, "'or'"),
        ("a == ", "[1]", "a value"),
        ("a < ", "true", "order"),
        ("a.", " == 1", "a name"),
        (deep.as_str(), "a == 1", "nested"),
        ("", long.as_str(), "the limit"),
    ];
    for (before, after, problem) in cases {
        let error = Filter::compile(&FilterSource::new(&format!("{before}{after}"))).expect_err(after);
        assert!(
            error.offset == before.len() && error.problem.contains(problem),
            "{before}{after}: {error:?}"
        );
    }
}

#[test]
fn usual_regular_expressions_fit_the_limit() {
    for pattern in [
        r"^[\w.+-]+@[\w-]+\.\w{2,}$",
        "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
        "^.{1,63}$",
        r"(?i)\b(å|web|db)\b",
    ] {
        compile(&format!("a matches `{pattern}`"));
    }
}

#[test]
fn a_string_matches_however_it_is_escaped() {
    assert!(compile(r#"city == "Oslo""#).matches(&Value::string(r#"{"city":"O\u0073lo"}"#)));
}

#[test]
fn ranks_sort_by_type_then_value_then_key() {
    let long = "x".repeat(128);
    let ascending = format!(
        r#"null | false | true | -1e300 | -9007199254740995 | -9007199254740993 | -9007199254740992 | -1 = -1.0
        | 0 = -0.0 | 0.5 | 1152921504606846974 | 1152921504606846975 | 1152921504606846976 = 1152921504606846976.0
        | 1152921504606846977 | 1e308 | "" | "\u0000" | "a" = "\u0061" | "a\u0000" | "ab" | "{long}b" = "{long}a"
        | "é" | [1] = {{}} = []"#
    );
    let groups =
        ascending.split('|').map(|equal| equal.split('=').map(|a| format!(r#"{{"a": {a}}}"#)).collect());
    let groups: Vec<Vec<String>> = groups.chain([vec!["{}".to_owned()]]).collect();
    let (field, mut ranks) = ("a".parse::<Selector>().expect("valid"), Vec::new());
    for group in &groups {
        for key in [&b""[..], b"\0", b"k", b"\xff"].map(Key::new) {
            let rank = |text: &String| field.rank(&key, &Value::string(text)).expect("a document");
            assert!(group.iter().all(|text| rank(text) == rank(&group[0])), "{group:?}");
            assert_eq!(split_rank(rank(&group[0]).as_bytes()).1, key.as_bytes(), "{group:?}");
            assert!(ranks.last() < Some(&rank(&group[0])), "{group:?}");
            ranks.push(rank(&group[0]));
        }
    }
    assert_eq!(field.rank(&Key::new(b"k"), &Value::string("[1]")), None);
}

#[test]
fn an_index_gives_an_order_if_the_filter_fixes_its_earlier_fields() {
    let (fields, last) = ("a,b , c".parse::<Fields>().expect("valid"), "c".parse().expect("valid"));
    let serves = |expression| fields.ordered_terms(&last, Some(&compile(expression))).is_some();
    assert!(serves("b == 1 and (d > 0 and a == null)"));
    assert!(!["a == 1", "a == 1 and b > 1", "a == 1 and b == 1 or d == 1"].into_iter().any(serves));
    let best = compile("a == 1 and c == 1 and d > 1 and b == 2 and a == 2").fields_to_order_by(&last);
    assert_eq!((best.to_string(), best), ("a, b, c".to_owned(), fields));
    assert!(
        ["a, a", "a,", "", "a b", "a,b,c,d,e,f,g,h,i"].iter().all(|text| text.parse::<Fields>().is_err())
    );
}

fn scalar() -> impl Strategy<Value = Json> {
    let long = "x".repeat(128);
    prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::from),
        (-3..3_i64).prop_map(Json::from),
        (0..3_u64).prop_map(|n| Json::from((1 << 53) + n)),
        proptest::sample::select(&[-0.0, 0.5, -1.0, 9_007_199_254_740_992.0, 1e300][..]).prop_map(Json::from),
        "[ab\"\\\\\\]},é]{0,2}".prop_map(Json::from),
        "[ab]".prop_map(move |end| Json::from(format!("{long}{end}"))),
    ]
}

fn document() -> impl Strategy<Value = Json> {
    let object = |field: BoxedStrategy<Json>| {
        proptest::collection::btree_map("[ab\"]", field, 0..4)
            .prop_map(|members| Json::Object(members.into_iter().collect()))
    };
    let field = scalar().prop_recursive(2, 80, 4, move |inner| {
        let long_list = scalar().prop_map(|element| Json::from(vec![element; 65]));
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Json::from),
            object(inner),
            long_list
        ]
    });
    object(field.boxed())
}

fn expression() -> impl Strategy<Value = String> {
    let comparison = ("a|a|b|a\\.b|a\\.0", "==|!=|<|<=|>|>=|contains", scalar())
        .prop_map(|(field, operator, operand)| format!("{field} {operator} {operand}"))
        .prop_filter("it has an order", |text| Filter::compile(&FilterSource::new(text)).is_ok());
    prop_oneof![9 => comparison, 1 => "(a|b) is empty"].prop_recursive(3, 8, 2, |inner| {
        (inner.clone(), "and|or|and not", inner).prop_map(|(a, operator, b)| format!("({a} {operator} {b})"))
    })
}

proptest! {
    #[test]
    fn all_forms_match_alike_and_are_listed_where_the_filter_looks(
        documents in proptest::collection::vec(document(), 16),
        expression in expression(),
        fields in "a|a, b|b, a|a, b, a\\.0",
    ) {
        let (filter, field) = (compile(&expression), fields.parse::<Fields>().expect("valid"));
        let last = field.selectors().last().expect("it has one");
        for [typed, text, bytes] in documents.iter().map(forms) {
            let (is_match, terms) = (filter.matches(&typed), field.terms(&typed));
            prop_assert_eq!([filter.matches(&text), filter.matches(&bytes)], [is_match; 2], "{:?}", typed);
            prop_assert_eq!(filter.evaluate((&typed).into()), is_match, "without the prefilter");
            prop_assert!(field.terms(&text) == terms && field.terms(&bytes) == terms);
            if let Some(ranges) = filter.term_ranges(&field).filter(|_| is_match) {
                prop_assert!(terms.iter().any(|term| ranges.iter().any(|range| range.contains(term))), "{:?}", typed);
            }
            if is_match && let Some(ordered) = field.ordered_terms(last, Some(&filter)) {
                let term = last.rank(&Key::new(b""), &typed).expect("a document");
                prop_assert!(ordered.last.contains(&term), "{:?}", typed);
                prop_assert_eq!(terms[0].as_bytes(), [&ordered.fixed[..], term.as_bytes()].concat());
            }
        }
    }

    #[test]
    fn any_bytes_sort_like_their_term_and_key(
        ranks in proptest::collection::vec(proptest::collection::vec(0u8..5, 0..30), 2),
        common in 0usize..30,
    ) {
        let (a, b) = (&ranks[0], [&ranks[0][..common.min(ranks[0].len())], &ranks[1][..]].concat());
        prop_assert_eq!(split_rank(a).cmp(&split_rank(&b)), a.cmp(&b));
    }

    #[test]
    fn no_text_makes_the_parser_or_the_reader_panic(text in r#"([ab.$"`\\\[\]{}(),:=<!é 1]|in|not|or)*"#) {
        if let Err(error) = Filter::compile(&FilterSource::new(&text)) {
            prop_assert!(text.is_char_boundary(error.offset));
        }
        compile(r#"a.0.b == 1 or "x" in a or b is empty"#).matches(&Value::string(&format!("{{\"a\":{text}")));
    }

    #[test]
    fn a_selector_is_parsed_from_its_text(names in proptest::collection::vec("[a1/ .\"é-]{0,3}", 1..4)) {
        let selector = Selector(names);
        prop_assert_eq!(selector.to_string().parse(), Ok(selector));
    }
}
