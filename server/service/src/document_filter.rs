//! Compiles a client's filter at its gateway, and applies it to values and to the events of watches.

use crate::Api;
use auth::{Permission, Scope};
use errors::Diagnostic;
use filter::selector::Selector;
use filter::{Filter, FilterSource, SyntaxError};
use proto::client_api::value_from_wire;
use proto::error::ApiError;
use proto::v1;
use runtime::budget::{Account, Class, Grant};
use runtime::offload;
use std::sync::Arc;
use store::collection::{CollectionItem, RevisionEvents};
use store::{Key, Value};

/// The most bytes of an index's collection, prefix and fields together.
pub(crate) const DEFINITION_BYTES_MAX: usize = 4 << 10;
/// The characters on each side of a mistake that its error quotes.
const CONTEXT_CHARS: usize = 24;
/// A compiled expression takes up to this many times the memory of its text.
const TREE_FACTOR: usize = 16;
/// The most work for one value. It cannot be cancelled, and holds a thread that others wait for.
const VALUE_WORK_BYTES_MAX: usize = 256 << 20;

/// A compiled filter. Clones share it.
#[derive(Clone, Debug)]
pub struct DocumentFilter(Arc<Compiled>);

#[derive(Debug)]
struct Compiled {
    source: Arc<FilterSource>,
    filter: Filter,
    /// Whether it is for Consul's collection, where keys with a NUL byte are the node's own records.
    skips_consul_records: bool,
    _memory: Grant,
}

/// The error for a mistake in `text`, which is an expression or a field.
pub(crate) fn syntax_error(what: &str, text: &str, error: &SyntaxError) -> Diagnostic {
    let (before, after) = text.split_at_checked(error.offset).unwrap_or((text, ""));
    let offset = before.chars().count();
    let shown_before: String = before.chars().skip(offset.saturating_sub(CONTEXT_CHARS)).collect();
    let shown_after: String = after.chars().take(CONTEXT_CHARS).collect();
    let dots = |is_cut: bool| if is_cut { "…" } else { "" };
    let (start, end) = (dots(shown_before.len() < before.len()), dots(shown_after.len() < after.len()));
    Diagnostic::new(
        errors::EXPRESSION_MALFORMED,
        format!(
            "the {what} is malformed at character {}: {start}{shown_before}▶{shown_after}{end}",
            offset + 1
        ),
        error.problem.clone(),
        r#"write it as in: city == "Oslo" and spec.replicas >= 3; 'kvnode find --help' lists the operators"#,
    )
    .with("offset", offset)
}

/// The field by which a client orders documents.
pub fn parse_order(field: &str) -> Result<Selector, Diagnostic> {
    let too_long = || SyntaxError { offset: 0, problem: "no index can have so long a field".to_owned() };
    let parsed = if field.len() > DEFINITION_BYTES_MAX { Err(too_long()) } else { field.parse() };
    parsed.map_err(|error| syntax_error("field to order by", field, &error))
}

impl Api {
    /// Compiles a client's filter for a collection, or for the plain keys, provided that the caller may read
    /// at least some keys there.
    pub fn compile_filter(
        &self,
        collection: Option<&Key>,
        wire: v1::Filter,
    ) -> Result<DocumentFilter, ApiError> {
        match collection {
            Some(name) => self.handle.caller().authorize(Permission::ReadIn(name, Scope::Any))?,
            // Only the error matters, which says that no prefix is readable.
            None => drop(self.readable_prefixes("")?),
        }
        let parameter = |(name, value): (String, v1::Value)| match value_from_wire(Some(value)) {
            Ok(value) => Ok((name, value)),
            Err(error) => {
                let message = format!("the parameter \"{}\" has no valid value", errors::key_text(&name));
                Err(Diagnostic::new(
                    errors::VALUE_MALFORMED,
                    message,
                    error.to_string(),
                    "bind a string or a number",
                ))
            }
        };
        let parameters = wire.parameters.into_iter().map(parameter).collect::<Result<_, _>>()?;
        let source = Arc::new(FilterSource { expression: wire.expression, parameters });
        let filter = Filter::compile(&source)
            .map_err(|error| syntax_error("expression", &source.expression, &error))?;
        let _memory = self
            .account()
            .reserve(Class::Requests, TREE_FACTOR * source.wire_bytes() + filter.pattern_bytes())?;
        let skips_consul_records = collection.is_some_and(|name| self.is_consul_collection(name));
        Ok(DocumentFilter(Arc::new(Compiled { source, filter, skips_consul_records, _memory })))
    }
}

impl DocumentFilter {
    pub(crate) fn compiled(&self) -> &Filter {
        &self.0.filter
    }

    pub(crate) fn source(&self) -> Arc<FilterSource> {
        Arc::clone(&self.0.source)
    }

    /// Whether a value matches. A large one is filtered on another thread.
    pub(crate) async fn matches(
        &self,
        account: &Account,
        key: &Key,
        value: &Value,
    ) -> Result<bool, ApiError> {
        let (compiled, value) = (Arc::clone(&self.0), value.clone());
        let work_bytes = compiled.filter.work_bytes(&value);
        if work_bytes > VALUE_WORK_BYTES_MAX {
            let key = errors::key_text(&String::from_utf8_lossy(key.as_bytes())).to_string();
            return Err(Diagnostic::new(
                errors::EXPRESSION_MALFORMED,
                format!("the expression is too complex for the value of \"{key}\""),
                format!(
                    "each comparison may read the whole value, and all together at most {} MiB",
                    VALUE_WORK_BYTES_MAX >> 20
                ),
                "use fewer comparisons, or a prefix without that key",
            )
            .into());
        }
        // Small values are filtered without any wait, so a long series of them has to yield to other tasks.
        tokio::task::coop::consume_budget().await;
        Ok(offload::convert_if_large(account, work_bytes, move || compiled.filter.matches(&value)).await)
    }

    /// The events of a revision for a watcher that sees only the matches. The events must have their previous
    /// values. The event of a key that stops matching becomes a deletion.
    pub async fn select(
        &self,
        account: &Account,
        mut revision: RevisionEvents,
        keeps_previous: bool,
    ) -> Result<RevisionEvents, ApiError> {
        for mut event in core::mem::take(&mut revision.events) {
            if self.0.skips_consul_records && event.current.key.as_bytes().contains(&0) {
                continue;
            } else if !self.item_matches(account, Some(&event.current)).await? {
                // The event is dropped if the key did not match before either. A previous value that is
                // compacted may have matched, so that event becomes a deletion too.
                if !event.lacks_previous() && !self.item_matches(account, event.previous.as_ref()).await? {
                    continue;
                }
                let item = &mut event.current;
                (item.value, item.create_revision, item.version, item.lease) =
                    (None, 0, 0, Default::default());
            }
            event.previous.take_if(|_| !keeps_previous);
            revision.events.push(event);
        }
        Ok(revision)
    }

    async fn item_matches(&self, account: &Account, item: Option<&CollectionItem>) -> Result<bool, ApiError> {
        let Some(CollectionItem { key, value: Some(value), .. }) = item else { return Ok(false) };
        self.matches(account, key, value).await
    }
}
