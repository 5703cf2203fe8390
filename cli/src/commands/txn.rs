//! `txn`: runs several operations as one atomic transaction.

use super::patch::doubt;
use crate::client_error::diagnose;
use crate::input::{read_text, usage};
use crate::lease_id::parse_lease_id;
use crate::lock_variables::held_lock;
use crate::operation::{ParsedOperation, operation, parse_lines, warnings};
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::value_types::with_type_hint;
use clap::Args;
use client::{Answer, Client, Error, Guard, Holding, Operation};
use errors::{Diagnostic, count_text, key_text};
use formats::json;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Run operations as one transaction.
#[derive(Debug, Args)]
#[command(after_help = "Each operation is one argument, or one line of the file:\n  \
    get KEY | put KEY VALUE | del KEY | incr KEY [N] | cas KEY OLD NEW\n  \
    put-for KEY TIME VALUE | patch KEY JSON | ttl KEY TIME | ttl KEY none\n  \
    keep-ttl put KEY VALUE            and likewise before incr, cas and patch\n  \
    in COLLECTION put KEY VALUE       and likewise before any other operation\n  \
    in COLLECTION put-with KEY LEASE VALUE    attaches the key to that lease\n  \
    [\"put\", \"a key\", \" a value \"]     as JSON, for any key and value\n\n\
    A transaction can use plain keys and one collection, which also has its lock\n\
    and its leases.\n\n\
    Examples:\n  kvnode txn 'incr alice -10' 'incr bob 10'\n  kvnode txn 'get a' 'put b hello world'\n  \
    kvnode txn --file transfer.txt\n  \
    kvnode txn 'put job/7 running' 'in control put claim/7 ann'\n  \
    kvnode lock leader -- kvnode txn --holding-lock 'incr runs'")]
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
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Commit only if the lock of the surrounding 'kvnode lock' is still held
    #[arg(long)]
    holding_lock: bool,
    /// Commit only if this lease has not ended; its collection is needed if
    /// nothing else names one
    #[arg(long, value_name = "[COLLECTION:]ID", value_parser = held_lease)]
    holding_lease: Vec<HeldLease>,
}

#[derive(Clone, Debug)]
struct HeldLease {
    collection: Option<String>,
    id: i64,
}

fn held_lease(text: &str) -> Result<HeldLease, String> {
    let (collection, id) = text.rsplit_once(':').unwrap_or(("", text));
    Ok(HeldLease {
        collection: (!collection.is_empty()).then(|| collection.to_owned()),
        id: parse_lease_id(id)?,
    })
}

/// `what` is in the collection `other`, although the transaction uses `chosen`.
fn second_collection(what: &str, other: &str, chosen: &str, fix: String) -> Diagnostic {
    let cause =
        format!("{what} is in the collection \"{}\", not in \"{}\"", key_text(other), key_text(chosen));
    usage("a transaction can use only one collection; nothing was applied", cause, fix)
}

/// An operation's result as JSON: its value, or else `true`, unless it has deleted an absent key. `None`
/// means that the key was not found, which differs from null.
fn result_json(answer: &Result<Answer, Error>) -> Option<Json> {
    let value = |a: &Answer| a.value.as_ref().map_or(Json::Bool(a.existed), |v| json::to_json(&v.decode()));
    answer.as_ref().map(value).ok()
}

/// The output after the commit. Here and below, `written` has all operations that the user has typed, reads
/// included. `answers` is `None` if their results were lost.
fn output_of(written: &[ParsedOperation], answers: Option<&[Result<Answer, Error>]>) -> Output {
    let (mut results, mut table, mut plain) = (Vec::new(), Vec::new(), String::new());
    for (index, ParsedOperation { key, collection, .. }) in written.iter().enumerate() {
        let result = answers.and_then(|all| all.get(index)).map(result_json);
        let text = match &result {
            Some(Some(value)) => value.to_string(),
            Some(None) => "not found".to_owned(),
            None => "unknown".to_owned(),
        };
        let mut entry = json!({ "key": key, "found": result.as_ref().map(Option::is_some), "value": result });
        if let Some(name) = collection {
            entry["collection"] = json!(name);
        }
        results.push(entry);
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
    fn collection_of<'a>(&'a self, parsed: &'a ParsedOperation) -> Option<&'a str> {
        parsed.collection.as_deref().or(self.collection.as_deref())
    }

    /// Fails unless the operations, the lock and the leases are in at most one collection, which it returns.
    fn one_collection<'a>(
        &'a self,
        written: &'a [ParsedOperation],
        of_lock: Option<&'a str>,
    ) -> Result<Option<&'a str>, Diagnostic> {
        let of_keys = written.iter().filter_map(|w| Some((w.key.as_str(), w.collection.as_deref()?)));
        let of_leases = self.holding_lease.iter().filter_map(|lease| lease.collection.as_deref());
        let mut named = of_keys.clone().map(|(_, name)| name).chain(of_lock).chain(of_leases.clone());
        let Some(chosen) = self.collection.as_deref().or_else(|| named.next()) else { return Ok(None) };
        let word = errors::text::shell_word(chosen);
        if let Some((key, other)) = of_keys.into_iter().find(|(_, name)| *name != chosen) {
            let (key, prefix) = (key_text(key), key_text(other));
            let fix = format!(
                "keep that key in the same collection, as in 'in {} put {prefix}/{key} VALUE', or make it a plain key",
                key_text(chosen)
            );
            return Err(second_collection(&format!("the key \"{key}\""), other, chosen, fix));
        }
        if let Some(other) = of_lock.filter(|name| *name != chosen) {
            let fix = format!("take the lock with 'kvnode lock NAME --collection {word} -- kvnode txn ...'");
            return Err(second_collection("the lock", other, chosen, fix));
        }
        if let Some(other) = of_leases.into_iter().find(|name| *name != chosen) {
            let fix = format!("hold one of the leases that 'kvnode lease list --collection {word}' shows");
            return Err(second_collection("the lease", other, chosen, fix));
        }
        Ok(Some(chosen))
    }

    /// Checks that the transaction's parts fit together, and returns what it must hold.
    fn guards(
        &self,
        written: &[ParsedOperation],
        env: &BTreeMap<String, String>,
    ) -> Result<Vec<Guard>, Diagnostic> {
        if let Some(put) = written.iter().find(|w| w.has_lease && self.collection_of(w).is_none()) {
            let cause = format!("the key \"{}\" is in no collection", key_text(&put.key));
            let fix =
                "write 'in COLLECTION put-with KEY LEASE VALUE', or give a plain key a TTL with put-for";
            return Err(usage("a plain key cannot be attached to a lease; nothing was applied", cause, fix));
        }
        let (of_lock, lock) = self.holding_lock.then(|| held_lock(env)).transpose()?.unzip();
        let collection = self.one_collection(written, of_lock)?;
        let leases = self.holding_lease.iter().map(|lease| {
            collection.map(|name| Guard::lease(name, lease.id)).ok_or_else(|| {
                let (cause, fix) =
                    ("no operation or flag names a collection", "write --holding-lease COLLECTION:ID");
                usage("the collection of the lease is unknown; nothing was applied", cause, fix)
            })
        });
        lock.into_iter().map(Ok).chain(leases).collect()
    }

    /// Refuses a merge patch that looks like a mistake (`doubt`), such as one that would replace a stored
    /// list. Only the first write of a key meets the stored value, so later patches of that key are not
    /// checked.
    async fn check_merges(&self, kv: &Client, written: &[ParsedOperation]) -> Result<(), Diagnostic> {
        let mut changed = BTreeSet::new();
        for parsed in written {
            let collection = self.collection_of(parsed);
            let is_first_write = !parsed.keeps_value && changed.insert((collection, parsed.key.as_str()));
            if is_first_write
                && let Some(merge) = &parsed.merge
                && let Some(cause) = doubt(&kv.keys(collection), &parsed.key, merge).await?
            {
                let fix = "correct the patch; to replace the value, use put, or del before the patch";
                return Err(usage("a patch looks like a mistake; nothing was applied", cause, fix));
            }
        }
        Ok(())
    }

    /// Commits the operations if all guards hold. Returns `None` if the commit was applied, but its results
    /// were lost.
    async fn commit(
        &self,
        kv: &Client,
        written: &[ParsedOperation],
        guards: &[Guard],
    ) -> Result<Option<Vec<Result<Answer, Error>>>, Error> {
        let placed = |w: &ParsedOperation| match self.collection_of(w) {
            Some(name) => w.operation.clone().in_collection(name),
            None => w.operation.clone(),
        };
        let operations: Vec<Operation> = written.iter().map(placed).collect();
        let Some((first, others)) = guards.split_first() else {
            return kv.prepare_and_commit(&operations).await;
        };
        let holding = others.iter().cloned().fold(kv.holding(first.clone()), Holding::holding);
        holding.commit(&operations).await
    }

    pub(super) async fn run(
        self,
        target: &ClientOptions,
        env: &BTreeMap<String, String>,
    ) -> Result<Output, Diagnostic> {
        let file = self.file.as_deref().map(read_text).transpose()?;
        let mut written: Vec<ParsedOperation> = match &file {
            Some(text) => parse_lines(text, self.json)?,
            None => self.operations.iter().map(|o| operation(o, self.json)).collect::<Result<_, _>>()?,
        };
        let guards = self.guards(&written, env)?;
        let kv = target.connect().await?;
        self.check_merges(&kv, &written).await?;
        let answers = loop {
            match self.commit(&kv, &written, &guards).await {
                Ok(answers) => break answers,
                // A `cas` has found another value, so nothing was applied. The stored value may be bytes from
                // a file, so each such `cas` is tried once more with its strings as bytes.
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
