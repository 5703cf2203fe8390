//! `verify --differences`: prints a node's reports on replicas that have differed.
//!
//! Replicas with equal data form a *group*. Each differing item has one content for each group, in the order
//! of the groups' numbers.

use crate::output::{Output, rows};
use core::time::Duration;
use errors::{duration_text, key_text};
use formats::json::{to_json, to_text};
use formats::status::{address_of, id_of};
use proto::client_api::value_from_wire;
use proto::v1::{ComparedReplica, DifferenceReport, DifferingItem, ItemContents};
use serde_json::{Value as Json, json};
use store::{Data, Value};

pub(super) fn output(reports: &[DifferenceReport]) -> Output {
    let plain: Vec<String> = reports.iter().map(report_text).collect();
    let json = json!({"reports": reports.iter().map(report_json).collect::<Vec<_>>()});
    let head = ["PARTITION", "OUTCOME", "ITEM", "NODES", "CONTENTS"];
    let table = rows(&head, reports.iter().flat_map(report_rows).collect());
    let none = reports.is_empty().then(|| "this node has heard of no difference since its start".to_owned());
    Output { notes: none.into_iter().collect(), ..Output::new(plain.join("\n\n"), json, table) }
}

fn outcome(report: &DifferenceReport) -> &'static str {
    match report.disputed {
        true => "disputed",
        false if report.replicas.iter().any(|replica| replica.discarded) => "repaired",
        false => "no longer disputed",
    }
}

fn value(contents: &ItemContents) -> Option<Value> {
    value_from_wire(contents.value.clone()).ok()
}

/// The contents of an item, each with the addresses of the replicas that had them.
fn holders<'a>(
    report: &'a DifferenceReport,
    item: &'a DifferingItem,
) -> impl Iterator<Item = (String, &'a ItemContents)> {
    (0..).zip(&item.contents).map(|(group, contents)| {
        let replicas = report.replicas.iter().filter(|replica| replica.group == group);
        (replicas.map(|replica| address_of(replica.node.as_ref())).collect::<Vec<_>>().join(", "), contents)
    })
}

fn item_text(item: &DifferingItem) -> String {
    let quoted = |name: &[u8]| format!("\"{}\"", key_text(&String::from_utf8_lossy(name)));
    let kind = if item.kind == "collection_key" { "key" } else { &item.kind };
    let key = (!item.key.is_empty()).then(|| quoted(&item.key));
    let collection = (!item.collection.is_empty()).then(|| format!("in {}", quoted(&item.collection)));
    [Some(kind.to_owned()), key, collection].into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn contents_text(contents: &ItemContents) -> String {
    let text = match value(contents) {
        _ if !contents.present => "missing".to_owned(),
        Some(value) => to_text(&value),
        None if contents.value_bytes > 0 => {
            format!("{} bytes with checksum {:08x}", contents.value_bytes, contents.checksum)
        }
        None => format!("checksum {:08x}", contents.checksum),
    };
    contents.version.map_or_else(|| text.clone(), |version| format!("{text} (version {version})"))
}

fn replica_text(replica: &ComparedReplica) -> String {
    let provenance = match replica.copy_of.as_str() {
        _ if replica.independent => "independent".to_owned(),
        "" => "perhaps a copy".to_owned(),
        source => format!("a recent copy of {source}"),
    };
    let (node, fate) = (replica.node.as_ref(), if replica.discarded { ", discarded" } else { "" });
    format!("  group {}: {} at {}, {provenance}{fate}", replica.group, id_of(node), address_of(node))
}

fn report_text(report: &DifferenceReport) -> String {
    let age = duration_text(Duration::from_secs(report.age_milliseconds.div_ceil(1000)));
    let mut lines = vec![format!("p{}: {}, compared {age} ago", report.partition, outcome(report))];
    lines.extend(report.replicas.iter().map(replica_text));
    for item in &report.items {
        lines.push(format!("  {}", item_text(item)));
        let groups = item.contents.iter().enumerate();
        lines.extend(
            groups.map(|(group, contents)| format!("    group {group}: {}", contents_text(contents))),
        );
    }
    lines.extend((!report.complete).then(|| "  other items may have differed too".to_owned()));
    lines.join("\n")
}

fn report_rows(report: &DifferenceReport) -> Vec<Vec<String>> {
    let row = |item, (nodes, contents)| {
        let (partition, outcome) = (report.partition.to_string(), outcome(report).to_owned());
        vec![partition, outcome, item_text(item), nodes, contents_text(contents)]
    };
    report.items.iter().flat_map(|item| holders(report, item).map(move |held| row(item, held))).collect()
}

/// Damage can leave a name that is not UTF-8.
fn name_json(name: &[u8]) -> Json {
    match core::str::from_utf8(name) {
        Ok("") => Json::Null,
        Ok(text) => text.into(),
        Err(_) => to_json(&Data::Bytes(name.to_vec())),
    }
}

fn report_json(report: &DifferenceReport) -> Json {
    let replica = |r: &ComparedReplica| {
        json!({
            "node": id_of(r.node.as_ref()), "address": address_of(r.node.as_ref()), "group": r.group,
            "independent": r.independent, "copy_of": Some(&r.copy_of).filter(|id| !id.is_empty()), "discarded": r.discarded,
        })
    };
    let contents = |c: &ItemContents| {
        let mut json = json!({"version": c.version, "value_bytes": c.value_bytes, "checksum": c.checksum});
        if let Some(value) = value(c) {
            json["value"] = to_json(&value.decode());
        }
        if c.present { json } else { Json::Null }
    };
    let item = |item: &DifferingItem| {
        json!({
            "kind": item.kind, "collection": name_json(&item.collection), "key": name_json(&item.key),
            "contents": item.contents.iter().map(contents).collect::<Vec<_>>(),
        })
    };
    json!({
        "partition": report.partition, "age_milliseconds": report.age_milliseconds, "disputed": report.disputed,
        "replicas": report.replicas.iter().map(replica).collect::<Vec<_>>(),
        "items": report.items.iter().map(item).collect::<Vec<_>>(), "complete": report.complete,
    })
}
