//! The query parameter `filter` of Consul's API: an expression that is tested against the JSON of each
//! element of a response's list. Clients choose the expression, so its memory and CPU time are bounded.

use crate::params::Params;
use errors::Diagnostic;
use filter::Filter;
use filter::schema::Schema;
use formats::discovery::records::encode;
use runtime::budget::Class;
use runtime::offload;
use serde::Serialize;

/// A compiled expression takes up to this many times the memory of its text.
const TREE_FACTOR: usize = 64;
/// The most work for one element, during which the thread serves no other request.
const ELEMENT_WORK_BYTES_MAX: usize = 16 << 20;

/// Without an expression, it keeps everything.
pub(crate) struct ListFilter(Option<Filter>);

impl ListFilter {
    pub(crate) async fn compile(schema: Schema, params: &Params) -> Result<ListFilter, Diagnostic> {
        let Some(expression) = &params.filter else { return Ok(ListFilter(None)) };
        let filter = Filter::compile_for(schema, expression).map_err(|error| {
            Diagnostic::new(
                errors::EXPRESSION_MALFORMED,
                format!("the filter is malformed at byte {}", error.offset + 1),
                error.problem,
                r#"name the fields as the response has them, as in: "v2" in Service.Tags"#,
            )
        })?;
        params.account.hold(Class::Requests, TREE_FACTOR * expression.len() + filter.pattern_bytes())?;
        offload::charge(filter.pattern_work_bytes()).await;
        Ok(ListFilter(Some(filter)))
    }

    /// The elements whose JSON matches.
    pub(crate) async fn keep<T: Copy, J: Serialize>(
        &self,
        elements: Vec<T>,
        json: impl Fn(T) -> J,
    ) -> Result<Vec<T>, Diagnostic> {
        let Some(filter) = &self.0 else { return Ok(elements) };
        let mut kept = Vec::new();
        for element in elements {
            let document = encode(&json(element));
            let work_bytes = filter.work_bytes(&document);
            if work_bytes > ELEMENT_WORK_BYTES_MAX {
                let cause = format!(
                    "each comparison may read a whole element, and all together at most {} MiB",
                    ELEMENT_WORK_BYTES_MAX >> 20
                );
                let (message, fix) = ("the filter is too complex", "use fewer comparisons");
                return Err(Diagnostic::new(errors::EXPRESSION_MALFORMED, message, cause, fix));
            }
            // `charge` moves the call to another thread once its total work is large. Other tasks get a turn
            // before each expensive element, and from time to time between cheap ones.
            offload::charge(work_bytes).await;
            if work_bytes > offload::INLINE_PARSE_BYTES_MAX {
                tokio::task::yield_now().await;
            }
            tokio::task::coop::consume_budget().await;
            kept.extend(filter.matches(&document).then_some(element));
        }
        Ok(kept)
    }
}
