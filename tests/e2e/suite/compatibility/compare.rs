//! Decides whether a script that read one command's result can read another's.

use harness::Res;
use harness::poll::ensure;
use regex_lite::Regex;
use serde_json::Value;
use std::process::Output;
use std::sync::LazyLock;

/// What differs between any two rings, and its replacement. A unit after a number stays.
const MASKS: [(&str, &str); 4] = [
    (r"\b[0-9a-f]{64}\b", "DIGEST"),
    (r"\b[0-9a-f]{32}\b", "POSITION"),
    (r"\b([nr]-[0-9a-f]+|[0-9a-f]{13,16})\b", "0"),
    (r"[0-9]+", "0"),
];
/// JSON fields that are never compared exactly.
const INEXACT_FIELDS: [&str; 4] = ["version", "revision", "warnings", "target"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    /// Only JSON fields may be added.
    Exact,
    /// Numbers, ids and sentences in JSON may differ. Lines, last columns and list elements may be added.
    Shape,
}

#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Outcome {
    pub(super) fn of(output: &Output) -> Outcome {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Outcome { code: output.status.code(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// Compares the exit code, stdout, and stderr if it is JSON.
    pub(super) fn keeps(&self, old: &Outcome, precision: Precision) -> Res<()> {
        ensure(self.code == old.code, || format!("the exit code {:?} became {:?}", old.code, self.code))?;
        match (documents(&old.stdout), documents(&self.stdout)) {
            (Some(old), Some(new)) => keeps_json(&old, &new, precision)?,
            _ => keeps_text(&old.stdout, &self.stdout, precision)?,
        }
        let Some(old) = documents(&old.stderr) else { return Ok(()) };
        let new = documents(&self.stderr).ok_or_else(|| format!("stderr is not JSON: {}", self.stderr))?;
        ensure(old[0]["error"]["code"] == new[0]["error"]["code"], || format!("{old} became {new}"))?;
        keeps_json(&old, &new, Precision::Shape)
    }
}

/// The list of the lines, if each is a JSON object or list.
fn documents(text: &str) -> Option<Value> {
    let document =
        |line: &str| serde_json::from_str::<Value>(line).ok().filter(|_| line.starts_with(['{', '[']));
    text.lines().map(document).collect::<Option<Value>>().filter(|_| !text.is_empty())
}

fn masked(text: &str) -> String {
    static COMPILED: LazyLock<[(Regex, &str); MASKS.len()]> = LazyLock::new(|| {
        MASKS.map(|(pattern, mask)| (Regex::new(pattern).expect("the pattern is valid"), mask))
    });
    COMPILED
        .iter()
        .fold(text.to_owned(), |text, (pattern, mask)| pattern.replace_all(&text, *mask).into_owned())
}

fn keeps_text(old: &str, new: &str, precision: Precision) -> Res<()> {
    if precision == Precision::Exact {
        return ensure(old == new, || format!("{old:?} became {new:?}"));
    }
    let words = |line: &str| line.split_whitespace().map(masked).collect::<Vec<_>>();
    let mut rest = new.lines().map(words);
    old.lines().try_for_each(|line| {
        let start = words(line);
        ensure(rest.any(|found| found.starts_with(&start)), || format!("no line is like {line:?} in\n{new}"))
    })
}

fn keeps_json(old: &Value, new: &Value, precision: Precision) -> Res<()> {
    let is_kept = match (old, new, precision) {
        (Value::Object(old), Value::Object(new), _) => {
            return old.iter().try_for_each(|(name, old)| {
                let new = new.get(name).ok_or_else(|| format!("the field {name} is gone"))?;
                let precision =
                    if INEXACT_FIELDS.contains(&name.as_str()) { Precision::Shape } else { precision };
                keeps_json(old, new, precision).map_err(|why| format!("{name}: {why}"))
            });
        }
        (Value::Array(old), Value::Array(new), _) if old.len() == new.len() => {
            return old.iter().zip(new).try_for_each(|(old, new)| keeps_json(old, new, precision));
        }
        (Value::Array(old), Value::Array(new), Precision::Shape) => {
            let mut rest = new.iter();
            old.iter().all(|old| rest.any(|new| keeps_json(old, new, precision).is_ok()))
        }
        (Value::Number(old), Value::Number(new), Precision::Shape) => old.is_f64() || !new.is_f64(),
        (Value::String(old), Value::String(new), Precision::Shape) => {
            old.contains(' ') || masked(old) == masked(new)
        }
        _ => old == new,
    };
    ensure(is_kept, || format!("{old} became {new}"))
}
