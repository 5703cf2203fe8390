//! The progress bars and results of `backup` and `restore`.

use crate::output::{Format, Output, rows, size_phrase};
use auth::ring_users::{Record, RingUser, Role};
use backup::ring_records::{HISTORY_PREFIX, INDEX_PREFIX};
use backup::{Counts, Summary};
use errors::{abbreviate, count_text, key_text};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use jiff::Timestamp;
use serde_json::{Value as Json, json};
use std::path::Path;

/// The plain output names this many collections.
const COLLECTIONS_SHOWN: usize = 10;

/// A bar that is drawn only if stderr is a terminal, and is erased when dropped.
pub(crate) fn bar(activity: &'static str, length: u64, format: Format) -> ProgressBar {
    if format == Format::Json {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("[{bar:30}] {percent:>3} %  {msg}, {eta} left");
    ProgressBar::new(length)
        .with_style(style.expect("the template is valid").progress_chars("#."))
        .with_message(activity)
        .with_finish(ProgressFinish::AndClear)
}

/// A Unix time in the form of RFC 3339.
pub(crate) fn time_text(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms / 1000).ok().and_then(|s| Timestamp::from_second(s).ok());
    time.unwrap_or_default().to_string()
}

/// The time to show for a restore point that lies within this second. It is rounded up, so that `--at` with
/// that time selects the point.
pub(crate) fn point_time_text(unix_s: u64) -> String {
    time_text(unix_s.saturating_add(1).saturating_mul(1000))
}

/// A fact in the plain output.
pub(crate) fn line(name: &str, text: &str) -> String {
    format!("  {name:<10}  {text}")
}

/// What a backup holds, under a headline. A file without a header is a snapshot from `etcdctl`.
pub(crate) fn output(headline: &str, path: &Path, summary: &Summary) -> Output {
    let Counts { keys, collection_keys, leases, quotas } = summary.counts;
    let header = summary.header.as_ref();
    let (time, ring) =
        (header.map(|h| point_time_text(h.time_ms / 1000)), header.map(|h| format!("r-{:016x}", h.ring)));
    let sha256: String = summary.sha256.iter().map(|byte| format!("{byte:02x}")).collect();
    let names = || {
        let all = summary.collections.iter();
        all.map(|(name, counts)| {
            (
                String::from_utf8_lossy(name.as_bytes()),
                counts,
                summary.quotas.get(name).copied().unwrap_or_default(),
            )
        })
    };

    let only = header.and_then(|h| h.collection.as_deref());
    let source = match (header, &time, &ring) {
        (Some(h), Some(time), Some(ring)) => {
            let part = only.map(|name| format!("collection \"{}\" of ", key_text(name))).unwrap_or_default();
            format!("{part}ring {ring} at {time}, release {}", abbreviate(&h.release))
        }
        _ => "etcdctl snapshot save; it has no TTLs, so its leases get 60 s".to_owned(),
    };
    let mut fields = vec![
        ("source", source),
        (
            "holds",
            format!(
                "{}, {} in collections, {}",
                count_text(keys, "plain key"),
                count_text(collection_keys, "key"),
                count_text(leases, "lease")
            ),
        ),
    ];
    for (name, counts, quota) in names().take(COLLECTIONS_SHOWN) {
        let limits = [quota.bytes.map(size_phrase), quota.keys.map(|keys| count_text(keys, "key"))];
        let quota: String = limits.iter().flatten().map(|limit| format!(", quota {limit}")).collect();
        fields.push((
            "collection",
            format!(
                "{}: {}, {}{quota}",
                key_text(&name),
                count_text(counts.collection_keys, "key"),
                count_text(counts.leases, "lease")
            ),
        ));
    }
    if summary.has_more_collections || summary.collections.len() > COLLECTIONS_SHOWN {
        fields.push(("collection", "and others; -o json lists up to 1000".to_owned()));
    }
    let [users, roles, indexes] =
        [RingUser::PREFIX.as_bytes(), Role::PREFIX.as_bytes(), INDEX_PREFIX].map(|p| summary.ring_records(p));
    if users + roles + indexes > 0 {
        let counts = [(users, "user"), (roles, "role"), (indexes, "index definition")];
        fields.push(("also", counts.map(|(count, noun)| count_text(count, noun)).join(", ")));
    }
    let history_rules = summary.ring_records(HISTORY_PREFIX);
    if history_rules > 0 {
        fields.push(("history", format!("{}, without their changes", count_text(history_rules, "rule"))));
    }
    fields.push(("versions", format!("up to {}", summary.version_max)));
    fields.push(("size", size_phrase(summary.file_bytes)));
    fields.push(("sha256", sha256.clone()));

    let collections: Vec<Json> = names()
        .map(|(name, c, quota)| json!({ "name": name, "keys": c.collection_keys, "leases": c.leases, "quota_bytes": quota.bytes, "quota_keys": quota.keys }))
        .collect();
    let json = json!({
        "file": path.to_string_lossy(), "kind": if header.is_some() { "backup" } else { "etcd_snapshot" },
        "format": summary.format, "time": time, "ring": ring, "release": header.map(|h| &h.release),
        "keys": keys, "collection_keys": collection_keys, "leases": leases, "quotas": quotas,
        "only_collection": only, "users": users, "roles": roles, "indexes": indexes, "history_rules": history_rules,
        "collections": collections, "collections_complete": !summary.has_more_collections,
        "version_max": summary.version_max, "bytes": summary.file_bytes, "sha256": sha256,
    });
    let lines: Vec<String> = fields.iter().map(|(name, text)| line(name, text)).collect();
    let table = rows(
        &["FACT", "VALUE"],
        fields.into_iter().map(|(name, text)| vec![name.to_owned(), text]).collect(),
    );
    Output::new(format!("{headline}\n{}", lines.join("\n")), json, table)
}
