//! `keep-history`: adds, changes, removes and lists the rules that keep changes for lossless watches.

use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::keys::show::{key_line, time_text};
use crate::options::ClientOptions;
use crate::output::{Output, columns, is_piped, rows, size_cell};
use clap::Args;
use client::{Client, v1};
use errors::{Diagnostic, count_text, key_text, size_text};
use serde_json::{Value as Json, json};
use std::time::Duration;

/// Keep the changes of plain keys or collections, so that a watch misses none.
#[derive(Debug, Args)]
#[command(after_help = "Without a prefix, it lists the rules with their sizes and ages. With one, it\n\
    adds a rule or changes its limits, and returns when every later change is kept.\n\
    Changes are discarded at either limit, and earlier if memory is short.\n\n\
    Examples:\n  kvnode keep-history user/ --for 1h\n  \
    kvnode keep-history --collections tenant/ --for 1d --max-bytes 1GiB\n  \
    kvnode keep-history\n  kvnode keep-history user/ --remove")]
pub(crate) struct KeepHistory {
    /// The prefix of the plain keys; '' selects all
    prefix: Option<String>,
    /// Select the collections whose names have the prefix
    #[arg(long, requires = "prefix")]
    collections: bool,
    /// How long to keep each change [default for a new rule: 1h]
    #[arg(long = "for", value_name = "TIME", requires = "prefix", value_parser = crate::options::duration)]
    retention: Option<Duration>,
    /// The most memory for it at each node [default for a new rule: 256MiB]
    #[arg(long, value_name = "SIZE", requires = "prefix", value_parser = parse_limit)]
    max_bytes: Option<u64>,
    /// Remove the rule and its changes, which ends its watches
    #[arg(long, requires = "prefix", conflicts_with_all = ["retention", "max_bytes"])]
    remove: bool,
    /// With --remove, do not ask for confirmation
    #[arg(long, requires = "remove")]
    yes: bool,
}

fn parse_limit(text: &str) -> Result<u64, String> {
    match config::size(text, None)? {
        0 => Err("it must be above 0".to_owned()),
        bytes => Ok(bytes),
    }
}

/// What a rule selects, for a sentence.
fn selection_text(prefix: &str, collections: bool) -> String {
    let noun = if collections { "collections" } else { "plain keys" };
    if prefix.is_empty() {
        format!("all {noun}")
    } else {
        format!("the {noun} with the prefix \"{}\"", key_text(prefix))
    }
}

fn retention_text(rule: &v1::HistoryRule) -> String {
    time_text(Duration::from_millis(rule.retention_milliseconds))
}

fn rule_json(rule: &v1::HistoryRule) -> Json {
    json!({
        "prefix": rule.prefix, "collections": rule.collections,
        "retention_milliseconds": rule.retention_milliseconds, "max_bytes": rule.max_bytes,
    })
}

const RULE_HEAD: [&str; 4] = ["PREFIX", "OF", "FOR", "MAX BYTES"];

fn rule_row(rule: &v1::HistoryRule) -> Vec<String> {
    let kind = if rule.collections { "collections" } else { "keys" };
    vec![key_line(&rule.prefix), kind.to_owned(), retention_text(rule), size_cell(rule.max_bytes)]
}

fn kept_json(kept: &v1::KeptHistory, rule: &v1::HistoryRule) -> Json {
    let mut json = rule_json(rule);
    for (name, number) in [
        ("events", kept.events),
        ("bytes", kept.bytes),
        ("oldest_age_milliseconds", kept.oldest_age_milliseconds),
        ("partitions_cut_by_bytes", kept.partitions_cut_by_bytes.into()),
        ("partitions_cut_by_memory", kept.partitions_cut_by_memory.into()),
        ("partitions_pending", kept.partitions_pending.into()),
    ] {
        json[name] = number.into();
    }
    json
}

fn kept_row(kept: &v1::KeptHistory, rule: &v1::HistoryRule) -> Vec<String> {
    let age = Duration::from_secs(kept.oldest_age_milliseconds / 1000);
    let oldest = if kept.events == 0 { "-".to_owned() } else { time_text(age) };
    [rule_row(rule), vec![kept.events.to_string(), size_cell(kept.bytes), oldest]].concat()
}

/// Why a rule does not keep all that it should.
fn shortfalls(kept: &v1::KeptHistory, rule: &v1::HistoryRule) -> Vec<String> {
    let selection = selection_text(&rule.prefix, rule.collections);
    let (cut, more_bytes) = if rule.collections {
        ("was cut short", "raise --max-bytes, unless memory was short or a client has compacted a collection")
    } else {
        ("was cut short at its limit in bytes", "raise --max-bytes")
    };
    let all = [
        (kept.partitions_cut_by_bytes, cut, more_bytes),
        (kept.partitions_cut_by_memory, "was cut short for lack of memory", "add memory or nodes"),
        (kept.partitions_pending, "has not begun", "check 'kvnode status'"),
    ];
    let text = |(count, what, fix): (u32, &str, &str)| {
        (count > 0).then(|| {
            format!("the history of {selection} {what} in {}; {fix}", count_text(count, "partition"))
        })
    };
    all.into_iter().filter_map(text).collect()
}

async fn list(client: &Client) -> Result<Output, Diagnostic> {
    let listed = client.history_rules().await.map_err(diagnose)?;
    let all = || listed.histories.iter().filter_map(|kept| Some((kept, kept.rule.as_ref()?)));
    let head = [&RULE_HEAD[..], &["EVENTS", "SIZE", "OLDEST"][..]].concat();
    let table = rows(&head, all().map(|(kept, rule)| kept_row(kept, rule)).collect());
    let json = json!({
        "rules": all().map(|(kept, rule)| kept_json(kept, rule)).collect::<Vec<_>>(),
        "partitions_unreachable": listed.partitions_unreachable,
    });
    if listed.histories.is_empty() {
        let notes = vec!["no history is kept; 'kvnode keep-history PREFIX --for 1h' adds a rule".to_owned()];
        return Ok(Output { notes, ..Output::new("", json, table) });
    }
    let mut notes: Vec<String> = all().flat_map(|(kept, rule)| shortfalls(kept, rule)).collect();
    if listed.partitions_unreachable > 0 {
        let missing = count_text(listed.partitions_unreachable, "partition");
        notes.push(format!("the sizes leave out {missing} that did not answer"));
    }
    let plain: String = if is_piped() {
        table[1..].iter().map(|row| row.join("\t") + "\n").collect()
    } else {
        columns(&table)
    };
    Ok(Output { notes, ..Output::new(plain, json, table) })
}

impl KeepHistory {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        match &self.prefix {
            None => list(&client).await,
            Some(prefix) if self.remove => self.remove_rule(&client, prefix).await,
            Some(prefix) => self.set_rule(&client, prefix).await,
        }
    }

    async fn set_rule(&self, client: &Client, prefix: &str) -> Result<Output, Diagnostic> {
        let milliseconds =
            |time: Duration| u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        // A limit of 0 keeps that of an existing rule, and gives a new rule the default.
        let wanted = v1::HistoryRule {
            prefix: prefix.to_owned(),
            collections: self.collections,
            retention_milliseconds: self.retention.map_or(0, milliseconds),
            max_bytes: self.max_bytes.unwrap_or(0),
        };
        let answer = client.keep_history(&wanted).await.map_err(diagnose)?;
        let rule = answer.rule.unwrap_or(wanted);
        let note = format!(
            "keeping the changes of {} for {}, in at most {} at each node",
            selection_text(prefix, self.collections),
            retention_text(&rule),
            size_text(rule.max_bytes)
        );
        let mut json = rule_json(&rule);
        json["existed"] = answer.existed.into();
        let table = rows(&RULE_HEAD, vec![rule_row(&rule)]);
        Ok(Output { notes: vec![note], has_changed: true, ..Output::new("", json, table) })
    }

    async fn remove_rule(&self, client: &Client, prefix: &str) -> Result<Output, Diagnostic> {
        let selection = selection_text(prefix, self.collections);
        if !self.yes && has_terminal() {
            confirm(&format!(
                "This discards the history of {selection}, and ends the watches that need it."
            ))?;
        }
        if !client.remove_history_rule(prefix, self.collections).await.map_err(diagnose)? {
            return Err(Diagnostic::new(
                errors::HISTORY_RULE_NOT_FOUND,
                format!("there is no rule for {selection}"),
                "its prefix and --collections must be the same as when it was added",
                "'kvnode keep-history' lists the rules",
            ));
        }
        let json = json!({ "prefix": prefix, "collections": self.collections, "removed": true });
        let table = rows(&["PREFIX", "REMOVED"], vec![vec![key_line(prefix), "yes".to_owned()]]);
        let notes = vec![format!("no longer keeping the changes of {selection}")];
        Ok(Output { notes, has_changed: true, ..Output::new("", json, table) })
    }
}
