//! Adds, removes and lists the rules that say which histories are kept. They are records in the ring's own
//! collection. Each node passes them on to its core, and each partition's leader then logs them.
//!
//! A record's key is `history/keys/` or `history/collections/`, and the prefix. Its value starts with the
//! retention in milliseconds and the limit in bytes, each as eight bytes in big-endian order. Data
//! directories and backups contain it, so this is a stored format.
//!
//! Invariants:
//! 1. No rule covers another. Every change also rewrites the record at `GUARD_KEY`, so concurrent changes
//!    cannot pass that check together.
//! 2. A change succeeds only when every partition has logged it.
//!
//! Source: `docs/design/watches.md`.

use crate::Api;
use crate::convert::to_u32;
use crate::error::failure;
use crate::ring_collection::{HISTORY_PREFIX, RecordWrite, RingCollection, RingRecords};
use auth::{Caller, Permission};
use backup::ring_records::SavedRecord;
use core::time::Duration;
use errors::text::shell_word;
use errors::{Diagnostic, count_text, duration_text, key_text, size_text};
use futures_util::future::join_all;
use messages::compat::Level;
use messages::history::{HistoryAnswer, HistoryRead, RuleUsage};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use proto::history::rule_to_wire;
use proto::v1;
use ring::PartitionId;
use store::Key;
use store::history::{RULES_MAX, Rule, Rules, Scope};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// The record that every change rewrites. It exists only while there are rules, and is in no backup.
const GUARD_KEY: &[u8] = b"history";
const PREFIX_BYTES_MAX: usize = 1 << 10;
const RETENTION_DEFAULT: Duration = Duration::from_hours(1);
const RETENTION_MIN: Duration = Duration::from_secs(1);
const RETENTION_MAX: Duration = Duration::from_hours(3650 * 24);
const BYTES_DEFAULT: u64 = 256 << 20;
const BYTES_MIN: u64 = 64 << 10;
/// How often the core gets the rules again. It forgets them when its node starts over.
const RESEND_INTERVAL: Duration = Duration::from_secs(10);
/// The pause before the partitions that lack a change are asked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

fn scope_of(collections: bool) -> Scope {
    if collections { Scope::Collections } else { Scope::Keys }
}

fn scope_name(scope: Scope) -> &'static [u8] {
    match scope {
        Scope::Keys => b"keys/",
        Scope::Collections => b"collections/",
    }
}

fn record_key(scope: Scope, prefix: &Key) -> Key {
    Key::new(&[HISTORY_PREFIX, scope_name(scope), prefix.as_bytes()].concat())
}

fn record_write(rule: &Rule) -> RecordWrite {
    let bytes = [rule.retention_ms.to_be_bytes(), rule.bytes_max.to_be_bytes()].concat();
    RecordWrite { key: record_key(rule.scope, &rule.prefix), bytes: Some(bytes) }
}

/// The rule of a record. `created` and `changed`, which are revisions of the record, are left at 0.
fn parse_record(key: &[u8], value: &[u8]) -> Option<Rule> {
    let name = key.strip_prefix(HISTORY_PREFIX)?;
    let strip = |scope| Some((scope, Key::new(name.strip_prefix(scope_name(scope))?)));
    let (scope, prefix) = strip(Scope::Keys).or_else(|| strip(Scope::Collections))?;
    let (retention, rest) = value.split_first_chunk()?;
    let (retention_ms, bytes_max) =
        (u64::from_be_bytes(*retention), u64::from_be_bytes(*rest.first_chunk()?));
    Some(Rule { scope, prefix, created: 0, changed: 0, retention_ms, bytes_max })
}

fn rules_in(records: &RingRecords) -> Rules {
    let parsed = records.with_prefix(HISTORY_PREFIX).filter_map(|(key, record)| {
        Some(Rule {
            created: record.created,
            changed: record.revision,
            ..parse_record(key.as_bytes(), record.bytes())?
        })
    });
    let mut all: Vec<Rule> = parsed.collect();
    all.sort_by(|a, b| a.name().cmp(&b.name()));
    Rules { revision: records.revision(), all }
}

/// The command that adds a rule or changes its limits.
fn command_text(scope: Scope, prefix: &Key, limits: &str) -> String {
    let flag = if scope == Scope::Collections { " --collections" } else { "" };
    let word = shell_word(prefix.as_bytes());
    if prefix.as_bytes().starts_with(b"-") {
        return format!("kvnode keep-history{flag} {limits} -- {word}");
    }
    format!("kvnode keep-history{flag} {word} {limits}")
}

/// The error for a key, a name or a prefix that no rule covers.
pub fn no_history(scope: Scope, prefix: &Key) -> Diagnostic {
    let what = if scope == Scope::Collections { "the collections" } else { "the plain keys" };
    let name = key_text(&String::from_utf8_lossy(prefix.as_bytes()));
    Diagnostic::new(
        errors::NO_HISTORY,
        format!("no history is kept for \"{name}\""),
        format!("no rule covers all of {what} that start with it"),
        format!("keep their future changes with: {}", command_text(scope, prefix, "--for 1h")),
    )
}

fn check_limits(rule: &Rule) -> Result<(), Diagnostic> {
    let invalid = |cause: String, fix: &str| {
        Err(Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "the rule is not valid; nothing was changed",
            cause,
            fix,
        ))
    };
    let retention = Duration::from_millis(rule.retention_ms);
    if rule.prefix.as_bytes().len() > PREFIX_BYTES_MAX {
        invalid(format!("its prefix has more than {PREFIX_BYTES_MAX} bytes"), "use a shorter prefix")
    } else if !(RETENTION_MIN..=RETENTION_MAX).contains(&retention) {
        let cause = format!("{} is not between a second and ten years", duration_text(retention));
        invalid(cause, "choose the longest time for which a consumer may be absent, such as 1h")
    } else if rule.bytes_max < BYTES_MIN {
        let cause = format!("{} is less than {}", size_text(rule.bytes_max), size_text(BYTES_MIN));
        invalid(cause, "choose the memory that the changes may take at each node, such as 256MiB")
    } else {
        Ok(())
    }
}

/// Checks that a rule can be added to the others, or take the place of the one with its prefix.
fn check_place(rule: &Rule, rules: &[Rule]) -> Result<(), Diagnostic> {
    let others = || rules.iter().filter(|other| other.name() != rule.name());
    let overlaps =
        |other: &&Rule| other.covers(rule.scope, &rule.prefix) || rule.covers(other.scope, &other.prefix);
    if let Some(other) = others().find(overlaps) {
        let text = |rule: &Rule| key_text(&String::from_utf8_lossy(rule.prefix.as_bytes()));
        let command = command_text(other.scope, &other.prefix, "--for TIME");
        let fix = if other.covers(rule.scope, &rule.prefix) {
            format!("a watch can use that rule; to keep its changes for longer: {command}")
        } else {
            "choose prefixes that do not overlap, or first remove that rule, which ends its watches"
                .to_owned()
        };
        let cause = format!("\"{}\" overlaps the rule for \"{}\"", text(rule), text(other));
        return Err(Diagnostic::new(
            errors::HISTORY_RULES_OVERLAP,
            "rules cannot be nested; nothing was changed",
            cause,
            fix,
        ));
    }
    if others().count() >= RULES_MAX {
        return Err(Diagnostic::new(
            errors::TOO_MANY_HISTORY_RULES,
            "there are too many rules; nothing was changed",
            format!("a ring may have {RULES_MAX}"),
            "use one rule for a common prefix, or remove one; 'kvnode keep-history' lists them",
        ));
    }
    Ok(())
}

/// The rule that a request asks for. A limit of 0 is that of the existing rule, or else the default.
fn requested(wire: &v1::HistoryRule, rules: &Rules) -> Rule {
    let (scope, prefix) = (scope_of(wire.collections), Key::new(wire.prefix.as_bytes()));
    let defaults = (u64::try_from(RETENTION_DEFAULT.as_millis()).unwrap_or(u64::MAX), BYTES_DEFAULT);
    let former = rules.get(scope, &prefix).map_or(defaults, |rule| (rule.retention_ms, rule.bytes_max));
    let retention_ms = if wire.retention_milliseconds == 0 { former.0 } else { wire.retention_milliseconds };
    let bytes_max = if wire.max_bytes == 0 { former.1 } else { wire.max_bytes };
    Rule { scope, prefix, created: 0, changed: 0, retention_ms, bytes_max }
}

/// The write of a rule, unless the ring has it with these limits.
fn write_if_different(rule: &Rule, rules: &Rules) -> Option<RecordWrite> {
    let write = record_write(rule);
    (rules.get(rule.scope, &rule.prefix).map(record_write).as_ref() != Some(&write)).then_some(write)
}

/// The writes that bring back the rules of a backup. One that does not fit beside the ring's own rules is
/// left out.
fn restoring_writes(saved: &[Rule], rules: &Rules) -> Vec<RecordWrite> {
    let (mut all, mut writes) = (rules.all.clone(), Vec::new());
    for rule in saved {
        if let Err(refusal) = check_limits(rule).and_then(|()| check_place(rule, &all)) {
            tracing::warn!(cause = refusal.cause, "a history rule of the backup was not restored");
            continue;
        }
        writes.retain(|write: &RecordWrite| write.key != record_key(rule.scope, &rule.prefix));
        writes.extend(write_if_different(rule, rules));
        all.retain(|other| other.name() != rule.name());
        all.push(rule.clone());
    }
    writes
}

impl Api {
    /// The ring's rules, read linearizably. It needs no permission, so the caller must not reveal them.
    pub async fn history_rules(&self) -> Result<Rules, ApiError> {
        Ok(rules_in(&*self.ring_collection().sync().await?))
    }

    /// Adds a rule, or changes its limits.
    pub async fn set_history_rule(
        &self,
        wire: &v1::HistoryRule,
    ) -> Result<v1::SetHistoryRuleResponse, ApiError> {
        self.handle.caller().authorize(Permission::Administer("keep-history"))?;
        if !self.do_all_leaders_keep_histories().await? {
            return Err(failure(&Failure::UpgradeNotFinished, ""));
        }
        let before = self
            .change_history_rules(|rules| {
                let rule = requested(wire, rules);
                check_limits(&rule)?;
                check_place(&rule, &rules.all)?;
                Ok(Vec::from_iter(write_if_different(&rule, rules)))
            })
            .await?;
        self.await_history_rules().await?;
        let rule = requested(wire, &before);
        let existed = before.get(rule.scope, &rule.prefix).is_some();
        Ok(v1::SetHistoryRuleResponse { rule: Some(rule_to_wire(&rule)), existed })
    }

    /// Removes a rule with its events. Returns whether it existed.
    pub async fn remove_history_rule(&self, collections: bool, prefix: &str) -> Result<bool, ApiError> {
        self.handle.caller().authorize(Permission::Administer("keep-history"))?;
        let (scope, prefix) = (scope_of(collections), Key::new(prefix.as_bytes()));
        let removal = |_: &Rule| RecordWrite { key: record_key(scope, &prefix), bytes: None };
        let before = self
            .change_history_rules(|rules| Ok(Vec::from_iter(rules.get(scope, &prefix).map(removal))))
            .await?;
        self.await_history_rules().await?;
        Ok(before.get(scope, &prefix).is_some())
    }

    /// Adds the rules of a backup's header.
    pub(crate) async fn restore_history_rules(&self, saved: &[SavedRecord]) -> Result<(), ApiError> {
        let saved: Vec<Rule> =
            saved.iter().filter_map(|record| parse_record(&record.key, &record.value)).collect();
        if saved.is_empty() {
            return Ok(());
        }
        self.change_history_rules(|rules| Ok(restoring_writes(&saved, rules))).await?;
        if self.do_all_leaders_keep_histories().await? {
            self.await_history_rules().await?;
        }
        Ok(())
    }

    /// Histories need feature level 7. A ring from older data directories waits at level 6 until its users'
    /// permissions are converted, and may meanwhile have leaders of the previous release.
    async fn do_all_leaders_keep_histories(&self) -> Result<bool, ApiError> {
        let status = self.on_behalf_of(Caller::default()).node_status().await?;
        Ok(status.durability.feature_level.includes(Level::L7))
    }

    /// Applies the writes that `plan` makes for the current rules, and returns those rules.
    async fn change_history_rules(
        &self,
        plan: impl Fn(&Rules) -> Result<Vec<RecordWrite>, Diagnostic> + Send + Sync,
    ) -> Result<Rules, ApiError> {
        let guard = [Key::new(GUARD_KEY)];
        // An attempt fails only because another change has succeeded.
        loop {
            let records = self.ring_collection().sync().await?;
            // A standby or a demoted ring refuses the change.
            records.check_not_following()?;
            let rules = rules_in(&records);
            let mut writes = plan(&rules)?;
            if writes.is_empty() {
                return Ok(rules);
            }
            // The guard record is deleted together with the last rule.
            let is_last = rules.all.len() == 1 && writes.iter().all(|write| write.bytes.is_none());
            writes.push(RecordWrite { key: guard[0].clone(), bytes: (!is_last).then(Vec::new) });
            if RingCollection::write_if_unchanged(self.collections(), &records, &guard, writes)
                .await?
                .is_some()
            {
                return Ok(rules);
            }
        }
    }

    /// Waits until every partition has logged the ring's rules, or later ones.
    async fn await_history_rules(&self) -> Result<(), ApiError> {
        let rules = self.history_rules().await?;
        let deadline = Instant::now() + self.info().settings.core.operation_deadline;
        let mut pending = self.all_partitions().await?;
        loop {
            let summaries = self.history_summaries(&pending, deadline).await;
            // A partition with an older revision is current too if its rules are the same.
            let has_rules = |(revision, usages): &(u64, Vec<RuleUsage>)| {
                *revision >= rules.revision || usages.iter().map(|usage| &usage.rule).eq(&rules.all)
            };
            let lacking = pending
                .into_iter()
                .zip(summaries)
                .filter(|(_, summary)| !summary.as_ref().is_some_and(has_rules));
            pending = lacking.map(|(partition, _)| partition).collect();
            if pending.is_empty() {
                return Ok(());
            } else if Instant::now() + RECHECK_INTERVAL >= deadline {
                return Err(Diagnostic::new(
                    errors::HISTORY_RULE_PENDING,
                    "the change of the rules is stored, but not in force everywhere",
                    format!(
                        "it has yet to be logged by {}, which will catch up when they have a quorum",
                        count_text(pending.len(), "partition")
                    ),
                    "check 'kvnode status', and repeat the command",
                )
                .into());
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    async fn all_partitions(&self) -> Result<Vec<PartitionId>, ApiError> {
        let partitions = self.on_behalf_of(Caller::default()).node_status().await?.partitions;
        Ok((0..to_u32(partitions)).map(PartitionId).collect())
    }

    /// The revision and the usage of each partition's rules, if it answers in time.
    async fn history_summaries(
        &self,
        partitions: &[PartitionId],
        deadline: Instant,
    ) -> Vec<Option<(u64, Vec<RuleUsage>)>> {
        // The answers are not sent to the client, and would otherwise stay on its account through all rounds.
        let node = &self.handle.for_node();
        let read = |partition: PartitionId| async move {
            let request = Request::History(Box::new(HistoryRead::Summary(partition)));
            let Ok(Ok(Reply::History(answer))) = timeout_at(deadline, node.request(request)).await else {
                return None;
            };
            let HistoryAnswer::Summary { revision, rules } = *answer else { return None };
            Some((revision, rules))
        };
        join_all(partitions.iter().copied().map(read).collect::<Vec<_>>()).await
    }

    /// The rules, with what they keep in the partitions that answer.
    pub async fn list_history_rules(&self) -> Result<v1::ListHistoryRulesResponse, ApiError> {
        self.handle.caller().authorize(Permission::Administer("list history rules"))?;
        let rules = self.history_rules().await?;
        if rules.all.is_empty() {
            return Ok(v1::ListHistoryRulesResponse::default());
        }
        let deadline = Instant::now() + self.info().settings.core.operation_deadline / 2;
        let summaries = self.history_summaries(&self.all_partitions().await?, deadline).await;
        let answered = to_u32(summaries.iter().flatten().count());
        let partitions_unreachable = to_u32(summaries.len()) - answered;
        let usages = summaries.into_iter().flatten().flat_map(|(_, usages)| usages);
        let totals =
            RuleUsage::totals(usages.filter(|usage| rules.all.iter().any(|rule| rule.is_same(&usage.rule))));
        let kept = |rule: &Rule| {
            let empty = v1::KeptHistory {
                rule: Some(rule_to_wire(rule)),
                partitions_pending: answered,
                ..Default::default()
            };
            let Some(total) = totals.iter().find(|total| total.rule.is_same(rule)) else { return empty };
            v1::KeptHistory {
                events: total.events,
                bytes: total.bytes,
                oldest_age_milliseconds: total.oldest_age_ms,
                partitions_cut_by_bytes: total.cut_by_bytes,
                partitions_cut_by_memory: total.cut_by_memory,
                partitions_pending: answered.saturating_sub(total.partitions),
                ..empty
            }
        };
        Ok(v1::ListHistoryRulesResponse {
            histories: rules.all.iter().map(kept).collect(),
            partitions_unreachable,
        })
    }

    /// Keeps the core's rules current, until the node stops.
    pub async fn follow_history_rules(self, shutdown: CancellationToken) {
        let (mut changes, mut had_rules) = (self.ring_collection().subscribe(HISTORY_PREFIX), false);
        // This node's copy of the records may be that of a ring which it has left, so a periodic resend reads
        // the rules afresh. A node that has never had a rule has nothing to resend.
        let reread = || async {
            sleep(RESEND_INTERVAL).await;
            self.history_rules().await.ok()
        };
        loop {
            let rules = tokio::select! {
                () = shutdown.cancelled() => return,
                changed = changes.next() => Some(rules_in(&changed.records)),
                rules = reread(), if had_rules => rules,
            };
            let Some(rules) = rules else { continue };
            had_rules |= !rules.all.is_empty();
            if self.handle.request(Request::SetHistoryRules(rules)).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(scope: Scope, prefix: &str) -> Rule {
        let prefix = Key::new(prefix.as_bytes());
        Rule { scope, prefix, created: 0, changed: 0, retention_ms: 3_600_000, bytes_max: 1 << 28 }
    }

    #[test]
    fn the_stored_form_of_a_rule_does_not_change() {
        let value = b"\0\0\0\0\0\x36\xee\x80\0\0\0\0\x10\0\0\0";
        let stored = [(Scope::Keys, "history/keys/a/"), (Scope::Collections, "history/collections/a/")];
        for (scope, key) in stored {
            let expected = RecordWrite { key: Key::new(key.as_bytes()), bytes: Some(value.to_vec()) };
            assert_eq!(record_write(&rule(scope, "a/")), expected);
            assert_eq!(parse_record(key.as_bytes(), value), Some(rule(scope, "a/")));
            assert_eq!(
                parse_record(key.as_bytes(), &[&value[..], b"later"].concat()),
                Some(rule(scope, "a/"))
            );
            assert_eq!(parse_record(key.as_bytes(), &value[..15]), None);
        }
    }

    #[test]
    fn a_restore_leaves_out_the_rules_that_overlap_those_of_the_ring() {
        let own = Rules { revision: 5, all: vec![rule(Scope::Keys, "a/b/"), rule(Scope::Keys, "c/")] };
        let saved = [rule(Scope::Keys, "a/"), rule(Scope::Collections, "a/"), rule(Scope::Keys, "c/")];
        assert_eq!(restoring_writes(&saved, &own), [record_write(&saved[1])]);
    }

    #[test]
    fn a_ring_has_a_limited_number_of_rules_and_each_can_still_be_changed() {
        let all: Vec<Rule> = (0..RULES_MAX).map(|i| rule(Scope::Keys, &format!("{i}/"))).collect();
        assert_eq!(
            check_place(&rule(Scope::Keys, "x"), &all).unwrap_err().code,
            errors::TOO_MANY_HISTORY_RULES
        );
        assert!(check_place(&all[3], &all).is_ok());
    }
}
