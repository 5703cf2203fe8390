//! `txn`: runs several operations as one atomic transaction.

use crate::client_error::diagnose;
use crate::input::read_text;
use crate::operation::{ParsedOperation, operation, parse_lines, warnings};
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::value_types::with_type_hint;
use clap::Args;
use client::{Answer, Error, Operation};
use errors::{Diagnostic, count_text, key_text};
use formats::json;
use serde_json::{Value as Json, json};
use std::path::PathBuf;

/// Run operations as one transaction.
#[derive(Debug, Args)]
#[command(after_help = "Each operation is one argument, or one line of the file:\n  \
    get KEY | put KEY VALUE | del KEY | incr KEY [N] | cas KEY OLD NEW\n  \
    put-for KEY TIME VALUE | patch KEY JSON | ttl KEY TIME | ttl KEY none\n  \
    keep-ttl put KEY VALUE            and likewise before incr, cas and patch\n  \
    [\"put\", \"a key\", \" a value \"]     as JSON, for any key and value\n\n\
    Examples:\n  kvnode txn 'incr alice -10' 'incr bob 10'\n  kvnode txn 'get a' 'put b hello world'\n  \
    kvnode txn --file transfer.txt")]
pub(crate) struct TxnCommand {
    /// The operations, executed in order; each sees the effects of earlier ones
    #[arg(required_unless_present = "file", conflicts_with = "file", value_name = "OPERATION")]
    operations: Vec<String>,
    /// Read the operations from a file, one per line; '-' is stdin
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Read values as JSON: numbers, lists and objects keep their types
    #[arg(long)]
    json: bool,
    /// Use this collection instead of the plain key space; each key may then be
    /// written only once
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
}

/// An operation's result as JSON. `None` means that the key was not found, which differs from null.
fn result_json(answer: &Result<Answer, Error>) -> Option<Json> {
    let value = |a: &Answer| a.value.as_ref().map_or(Json::Bool(a.existed), |v| json::to_json(&v.decode()));
    answer.as_ref().map(value).ok()
}

/// The output for operations with their keys, after the commit. Without `answers`, their results were lost.
fn output_of(written: &[ParsedOperation], answers: Option<&[Result<Answer, Error>]>) -> Output {
    let (mut results, mut table, mut plain) = (Vec::new(), Vec::new(), String::new());
    for (index, ParsedOperation { key, .. }) in written.iter().enumerate() {
        let result = answers.and_then(|all| all.get(index)).map(result_json);
        let text = match &result {
            Some(Some(value)) => value.to_string(),
            Some(None) => "not found".to_owned(),
            None => "unknown".to_owned(),
        };
        results.push(json!({ "key": key, "found": result.as_ref().map(Option::is_some), "value": result }));
        plain.push_str(&format!("{}\t{text}\n", key_text(key)));
        table.push(vec![key_text(key), text]);
    }
    let json = json!({ "committed": true, "results": results });
    let mut output = Output::new("", json, rows(&["KEY", "VALUE"], table));
    output.plain = plain.into_bytes();
    let lost = "the transaction has committed, but its results were lost; do not repeat it";
    output.warnings.extend(answers.is_none().then(|| lost.to_owned()));
    output
}

impl TxnCommand {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let file = self.file.as_deref().map(read_text).transpose()?;
        let mut written: Vec<ParsedOperation> = match &file {
            Some(text) => parse_lines(text, self.json)?,
            None => self.operations.iter().map(|o| operation(o, self.json)).collect::<Result<_, _>>()?,
        };
        let keys = target.connect().await?.keys(self.collection.as_deref());
        let answers = loop {
            let operations: Vec<Operation> = written.iter().map(|w| w.operation.clone()).collect();
            match keys.commit(&operations).await {
                Ok(answers) => break answers,
                // The transaction was not applied. The stored value may be bytes from a file, so retry as bytes.
                Err(e) if written.iter_mut().any(|w| w.is_refused_by(&e) && w.switch_to_bytes()) => {}
                Err(e) => return Err(with_type_hint(diagnose(e.clone()), &e, None)),
            }
        };
        let mut output = output_of(&written, answers.as_deref());
        output.notes.push(format!("committed {}", count_text(written.len(), "operation")));
        output.warnings.extend(file.iter().filter(|_| !self.json).flat_map(|text| warnings(text)));
        output.warnings.extend(written.is_empty().then(|| "the file has no operations".to_owned()));
        output.has_changed = true;
        Ok(output)
    }
}
