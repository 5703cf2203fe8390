//! `txn`: runs several operations as one atomic transaction.

use crate::client_error::diagnose;
use crate::input::read_text;
use crate::operation::{ParsedOperation, operation, parse_lines, warnings};
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::value_types::with_type_hint;
use clap::Args;
use client::{Answer, Client, Error, Operation};
use errors::{Diagnostic, count_text, key_text};
use formats::json;
use serde_json::{Value as Json, json};
use std::path::PathBuf;

/// The server's limit per call. A transaction can span several calls.
const OPERATIONS_PER_CALL: usize = 1000;

/// Run operations as one transaction.
#[derive(Debug, Args)]
#[command(after_help = "Each operation is one argument, or one line of the file:\n  \
    get KEY | put KEY VALUE | del KEY | incr KEY [N] | cas KEY OLD NEW\n  \
    [\"put\", \"a key\", \" a value \"]     as JSON, for any key and value\n\n\
    Examples:\n  kvnode txn 'incr alice -10' 'incr bob 10'\n  kvnode txn 'get a' 'put b hello world'\n  \
    kvnode txn --file transfer.txt")]
pub(crate) struct Txn {
    /// The operations, executed in order; each sees the effects of earlier ones
    #[arg(required_unless_present = "file", conflicts_with = "file", value_name = "OPERATION")]
    operations: Vec<String>,
    /// Read the operations from a file, one per line; '-' is stdin
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Read values as JSON: numbers, lists and objects keep their types
    #[arg(long)]
    json: bool,
}

/// An operation's result as JSON. `None` means that the key was not found, which differs from null.
fn result_json(answer: &Result<Answer, Error>) -> Option<Json> {
    let value = |a: &Answer| a.value.as_ref().map_or(Json::Bool(a.existed), |v| json::to_json(&v.decode()));
    answer.as_ref().map(value).ok()
}

async fn execute(kv: &Client, operations: &[Operation]) -> Result<Vec<Result<Answer, Error>>, Error> {
    let body = |tx: client::Transaction| async move {
        let mut answers = Vec::with_capacity(operations.len());
        for part in operations.chunks(OPERATIONS_PER_CALL) {
            answers.extend(tx.run(part).await?);
        }
        // Every error aborts the transaction, except a missing key in a read or delete.
        let failed = answers.iter().zip(operations).find_map(|(a, o)| match a {
            Err(Error::NotFound(_)) if o.is_read_or_delete() => None,
            Err(e) => Some(e.clone()),
            Ok(_) => None,
        });
        failed.map_or(Ok(answers), Err)
    };
    kv.transaction(body).await
}

impl Txn {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let file = self.file.as_deref().map(read_text).transpose()?;
        let mut written: Vec<ParsedOperation> = match &file {
            Some(text) => parse_lines(text, self.json)?,
            None => self.operations.iter().map(|o| operation(o, self.json)).collect::<Result<_, _>>()?,
        };
        let kv = target.connect().await?;
        let answers = loop {
            let operations: Vec<Operation> = written.iter().map(|w| w.operation.clone()).collect();
            match execute(&kv, &operations).await {
                Ok(answers) => break answers,
                // The transaction was not applied. The stored value may be bytes from a file, so retry as bytes.
                Err(e) if written.iter_mut().any(|w| w.is_refused_by(&e) && w.switch_to_bytes()) => {}
                Err(e) => return Err(with_type_hint(diagnose(e.clone()), &e, None)),
            }
        };
        let lines = || written.iter().map(|w| &w.key).zip(answers.iter().map(result_json));
        let one = |(key, value): (&String, Option<Json>)| json!({ "key": key, "found": value.is_some(), "value": value });
        let results: Vec<Json> = lines().map(one).collect();
        let text = |value: Option<Json>| value.map_or_else(|| "not found".to_owned(), |v| v.to_string());
        let table = lines().map(|(k, v)| vec![key_text(k), text(v)]).collect();
        let plain: String = lines().map(|(k, v)| format!("{}\t{}\n", key_text(k), text(v))).collect();
        let json = json!({ "committed": true, "results": results });
        let mut output = Output::new("", json, rows(&["KEY", "VALUE"], table));
        output.plain = plain.into_bytes();
        output.notes.push(format!("committed {}", count_text(written.len(), "operation")));
        output.warnings.extend(file.iter().filter(|_| !self.json).flat_map(|text| warnings(text)));
        output.warnings.extend(written.is_empty().then(|| "the file has no operations".to_owned()));
        output.has_changed = true;
        Ok(output)
    }
}
