//! CSV exports that another program has opened and saved.

use super::{connect, import, run};
use crate::common::launch;
use client::{Data, Value};

/// Text, and what LibreOffice or Excel saves for a cell that has just this text.
const REFORMATTED: [(&str, &str); 17] = [
    ("007", "7"),
    ("1.10", "1.1"),
    ("true", "TRUE"),
    ("wahr", "WAHR"),
    ("sant", "SANT"),
    ("1/2", "01/02/26"),
    ("Jan 5", "01/05/26"),
    ("MARCH1", "01-Mar"),
    ("12:30", "12:30:00 PM"),
    ("1e5", "1.00E+05"),
    (" 5", "5"),
    ("$5", "$5.00"),
    ("(5)", "-5"),
    ("#n/a", "#N/A"),
    ("1885664902643712", "1885664902643710"),
    ("0.30000000000000004", "0.3"),
    ("-0.0", "0"),
];
const CELL_CHARS_MAX: usize = 32_767;

/// Saves CSV as a spreadsheet on Windows does: reformatted, cut off, with CRLF, and with quotes only where
/// they are needed.
fn resave(csv: &str) -> String {
    let (mut saved, mut cell, mut is_in_quotes) = (String::new(), String::new(), false);
    let mut chars = csv.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if is_in_quotes && chars.next_if_eq(&'"').is_some() => cell.push(c),
            '"' => is_in_quotes = !is_in_quotes,
            ',' | '\n' if !is_in_quotes => {
                assert!(!cell.starts_with(['=', '+', '@']), "{cell} is a formula");
                let text = REFORMATTED.iter().find(|(from, _)| *from == cell).map_or(&*cell, |(_, to)| to);
                let text: String = text.chars().take(CELL_CHARS_MAX).collect();
                let quote = if text.contains([',', '"', '\n']) { "\"" } else { "" };
                saved.extend([quote, &text.replace('"', "\"\""), quote]);
                saved.push(c);
                cell.clear();
            }
            _ => cell.push(c),
        }
    }
    saved.replace('\n', "\r\n")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_that_a_spreadsheet_saved_is_the_same_or_is_refused() {
    let node = launch::node();
    let kv = connect(&node).await;
    let others = ["'007", "=1+1", "+49 30", "two\nlines", "Köln", "42", "key", " "];
    let texts: Vec<&str> = REFORMATTED.iter().map(|(text, _)| *text).chain(others).collect();
    for text in &texts {
        kv.put(text, Value::string(text)).await.unwrap();
        kv.collection(text).put(text, &Value::string(text)).await.unwrap();
    }
    let typed = [
        Data::Int(1_885_664_902_643_712_i64.into()),
        Data::Double(0.1 + 0.2),
        Data::Double(-0.0),
        Data::Bool(true),
    ];
    for (key, data) in ["", "a", "b", "c"].iter().zip(&typed) {
        kv.put(key, Value::encode(data)).await.unwrap();
    }
    let total = u64::try_from(2 * texts.len() + typed.len()).unwrap();
    let export = || run(&node, &["export", "--spreadsheet"], b"").out;
    let saved = resave(&export());
    assert!(saved.contains("\n'007,'007,string+guarded_key+guarded_value,,,,\r\n"), "{saved}");
    assert_eq!(import(&node, &[], &saved).counts(), (0, [0, 0, total, 0]), "{saved}");

    let refused = |file: &str, cause: &str| {
        let ran = import(&node, &["--overwrite"], file);
        assert!(ran.code == 2 && ran.err.contains("\"line ") && ran.err.contains(cause), "{cause}: {ran:?}");
    };
    refused(&saved.replace("\n'007,'007,", "\n'007,7,"), "has lost the apostrophe");
    refused(&saved.replace("\n'sant,'sant,", "\n'sant,SANT,"), "has lost the apostrophe");
    refused(&saved.replace("Köln", "KÃ¶ln"), "Windows-1252");
    refused(&saved.replace("guarded_key", "guarded_kye"), "unknown mark");
    let edited = saved.replace("\n'007,'007,", "\n'007,Bond,");
    assert_eq!(import(&node, &["--dry-run"], edited).counts(), (8, [0, 0, total - 2, 2]));

    kv.put("long", Value::string(&"x".repeat(CELL_CHARS_MAX + 1))).await.unwrap();
    assert_eq!(import(&node, &[], export()).counts(), (0, [0, 0, total + 1, 0]));
    refused(&resave(&export()), "cut long cells off");
}

#[test]
fn only_formulas_are_guarded_unless_the_export_is_for_a_spreadsheet() {
    let node = launch::node();
    let long = "x".repeat(CELL_CHARS_MAX);
    // As releases 0.3 and 0.4 wrote the same key, value and type.
    let rows = [
        [r#""007","true",string"#, r#""'007","'true",string+guarded_key+guarded_value"#],
        [r#""a","'=1+1",string"#, r#""a","'=1+1",string+guarded_value"#],
        [r#""b",1700000000000,integer"#, r#""b","'1700000000000",integer+guarded_value"#],
        [r#""c",-1.234,double"#, r#""c","'-1.234",double+guarded_value"#],
        ["\"d\",\"two\nlines\",string", "\"d\",\"two\nlines\",string+lf"],
        [&format!(r#""e","{long}",string"#), &format!(r#""e","{long}",string+value_bytes=32767"#)],
    ];
    let header = "key,value,type,ttl_ms,collection,key_base64\n";
    let [plain, guarded] =
        [0, 1].map(|form| rows.iter().fold(header.to_owned(), |file, row| file + row[form] + ",,\"c\",\n"));
    let marks = "+guarded_key+guarded_value";
    let all_guarded = [
        format!(r#""'007","'true",string{marks}"#),
        format!(r#""'a","'=1+1",string{marks}"#),
        format!(r#""'b","'1700000000000",integer{marks}"#),
        format!(r#""'c","'-1.234",double{marks}"#),
        format!("\"'d\",\"'two\nlines\",string{marks}+lf"),
        format!(r#""'e","'{long}",string{marks}+value_bytes=32767"#),
    ];
    let all_guarded =
        all_guarded.iter().fold(header.to_owned(), |file, row| file + row + "+guarded_collection,,\"'c\",\n");
    assert_eq!(import(&node, &[], &plain).counts(), (0, [6, 0, 0, 0]));
    assert_eq!(import(&node, &[], &guarded).counts(), (0, [0, 0, 6, 0]));
    let with_marks = |file: &str, last_type: &str| {
        let file = file.replace("key_base64\n", "key_base64,expires_at\n").replace("c\",\n", "c\",,\n");
        let (start, end) = file.rsplit_once(last_type).unwrap();
        format!("{}\"{last_type}\"{end}", start.replacen("type", "\"type\"", 1))
    };
    assert_eq!(run(&node, &["export", "--format", "csv"], b"").out, with_marks(&plain, "string"));
    assert_eq!(
        run(&node, &["export", "--spreadsheet"], b"").out,
        with_marks(&all_guarded, &format!("string{marks}+value_bytes=32767+guarded_collection"))
    );
    assert_eq!(run(&node, &["export", "--spreadsheet", "--format", "jsonl"], b"").code, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apostrophe_is_data_in_a_row_without_marks() {
    let node = launch::node();
    let kv = connect(&node).await;
    let of_0_3 = "key,value,type,ttl_ms,collection,key_base64\n\"'007\",\"'1.10\",string,,,\n\"'=a\",\"KÃ¶ln\",string,,,\n\
        \"007\",1885664902643712,integer,,,\n";
    assert_eq!(import(&node, &[], of_0_3).counts(), (0, [3, 0, 0, 0]));
    assert_eq!(import(&node, &[], "key,value\n'1/2,'true\n1.10,007\n").counts(), (0, [2, 0, 0, 0]));
    let without_columns = "key,value,type\n'=own,'-5,\n'=marked,'-5,string+guarded_key+guarded_value\n";
    assert_eq!(import(&node, &[], without_columns).counts(), (0, [2, 0, 0, 0]));
    for (key, text) in [
        ("'=own", "'-5"),
        ("=marked", "-5"),
        ("'007", "'1.10"),
        ("=a", "KÃ¶ln"),
        ("'1/2", "'true"),
        ("1.10", "007"),
    ] {
        assert_eq!(kv.get(key).await.unwrap().unwrap().value, Value::string(text));
    }
    assert_eq!(kv.get("007").await.unwrap().unwrap().value, Value::int(1_885_664_902_643_712));
}
