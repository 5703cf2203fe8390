//! The rules and the events of the history, as the client API has them.

use crate::client_api::ValueForm;
use crate::v1;
use crate::v1::change_event::{Action, Cause as WireCause};
use crate::v1::plain_history_response::Start;
use ring::PartitionId;
use store::history::{Cause, Event, Loss, Rule, Scope};

/// Converts a rule.
pub fn rule_to_wire(rule: &Rule) -> v1::HistoryRule {
    v1::HistoryRule {
        prefix: String::from_utf8_lossy(rule.prefix.as_bytes()).into_owned(),
        collections: rule.scope == Scope::Collections,
        retention_milliseconds: rule.retention_ms,
        max_bytes: rule.bytes_max,
    }
}

/// Converts the reason for which a history begins where it does.
pub fn loss_to_wire(loss: Loss) -> Start {
    match loss {
        Loss::RuleStart => Start::Rule,
        Loss::Age => Start::Age,
        Loss::Bytes => Start::Bytes,
        Loss::Memory => Start::Memory,
        Loss::Restore => Start::Restore,
    }
}

/// Converts the event of a plain key in this partition.
pub fn event_to_wire(partition: PartitionId, event: &Event, form: ValueForm) -> v1::ChangeEvent {
    let (cause, transaction) = match event.cause {
        Cause::Expiry => (WireCause::Expiry, String::new()),
        Cause::TtlChange => (WireCause::Ttl, String::new()),
        Cause::Transaction(Some(tx)) => (WireCause::Write, tx.to_string()),
        // A transaction without an id is identified by its log entry.
        Cause::Transaction(None) => (WireCause::Write, format!("{partition}/{}", event.index)),
        Cause::Write | Cause::CollectionChanged | Cause::CollectionDeleted => {
            (WireCause::Write, String::new())
        }
        Cause::CollectionRestored => (WireCause::Restore, String::new()),
    };
    v1::ChangeEvent {
        action: if event.value.is_some() { Action::Put } else { Action::Delete }.into(),
        cause: cause.into(),
        key: String::from_utf8_lossy(event.key.as_bytes()).into_owned(),
        value: event.value.as_ref().map(|value| form.convert(value)),
        version: event.version,
        ttl_milliseconds: event.ttl_ms,
        transaction,
        ..Default::default()
    }
}
