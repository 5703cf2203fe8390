//! The rules that keep a history, and the history of a plain key.

use crate::find::optional_value;
use crate::route::Target;
use crate::{Client, Error, Value};
use proto::methods::documents;
use proto::v1;
use std::time::Duration;

/// A retained change of a plain key.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct PlainChange {
    /// The key's version after it.
    pub version: u64,
    /// The new value. A deletion has none.
    pub value: Option<Value>,
    /// The whole TTL of that value, if it has one.
    pub ttl: Option<Duration>,
    /// Whether it was a write, an expiry or a change of the TTL.
    pub cause: v1::change_event::Cause,
    /// The name of the transaction that made it, if any did.
    pub transaction: Option<String>,
    /// A lower bound for its age.
    pub age: Duration,
}

/// One page of a plain key's history.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct PlainHistory {
    /// The changes, newest first.
    pub changes: Vec<PlainChange>,
    /// Whether older ones follow.
    pub is_more: bool,
    /// The rule that covers the key.
    pub rule: v1::HistoryRule,
    /// Why the history does not reach further back.
    pub start: v1::plain_history_response::Start,
}

impl PlainChange {
    fn from_wire(wire: v1::PlainChange, endpoint: &str) -> Result<PlainChange, Error> {
        let event = wire.event.ok_or_else(|| Error::malformed_response(endpoint, "a change has no event"))?;
        Ok(PlainChange {
            version: event.version,
            ttl: event.ttl_milliseconds.map(Duration::from_millis),
            cause: event.cause(),
            value: optional_value(event.value, endpoint)?,
            transaction: Some(event.transaction).filter(|name| !name.is_empty()),
            age: Duration::from_millis(wire.age_milliseconds),
        })
    }
}

impl Client {
    /// Adds a rule that keeps the changes under a prefix, or changes its limits. A limit of 0 stays as it is,
    /// or gets its default. When it returns, every later change is kept.
    pub async fn keep_history(&self, rule: &v1::HistoryRule) -> Result<v1::SetHistoryRuleResponse, Error> {
        let request = &v1::SetHistoryRuleRequest { rule: Some(rule.clone()) };
        self.call(documents::SET_HISTORY_RULE, request).await
    }

    /// Removes the rule for the plain keys or the `collections` with this prefix, and discards its history.
    /// Returns whether it existed.
    pub async fn remove_history_rule(&self, prefix: &str, collections: bool) -> Result<bool, Error> {
        let request = &v1::RemoveHistoryRuleRequest { prefix: prefix.to_owned(), collections };
        Ok(self.call::<v1::RemoveHistoryRuleResponse>(documents::REMOVE_HISTORY_RULE, request).await?.existed)
    }

    /// Lists the ring's rules, with the sizes and ages of their histories.
    pub async fn history_rules(&self) -> Result<v1::ListHistoryRulesResponse, Error> {
        self.call(documents::LIST_HISTORY_RULES, &v1::ListHistoryRulesRequest {}).await
    }

    /// Returns the retained changes of a plain key that a rule covers. To paginate, pass the `version` of the
    /// last change as `before`. A page has about `limit` changes, where 0 means 1000.
    pub async fn plain_history(
        &self,
        key: &str,
        before: Option<u64>,
        limit: u32,
    ) -> Result<PlainHistory, Error> {
        let request = &v1::PlainHistoryRequest { key: key.to_owned(), before: before.unwrap_or(0), limit };
        let (answer, node) = self
            .call_at::<v1::PlainHistoryResponse>(Target::Endpoint, documents::PLAIN_HISTORY, request)
            .await?;
        let start = answer.start();
        let changes = answer.changes.into_iter().map(|change| PlainChange::from_wire(change, &node.address));
        Ok(PlainHistory {
            changes: changes.collect::<Result<_, _>>()?,
            is_more: answer.is_more,
            rule: answer.rule.unwrap_or_default(),
            start,
        })
    }
}
