//! Sends the operations of plain keys to a collection. The node evaluates them.

use super::Collection;
use crate::attempts::Effect;
use crate::batch::{Answers, decode_results};
use crate::calls::ttl_milliseconds;
use crate::{Answer, Error, Operation, Value};
use proto::methods::transactions::EXECUTE;
use proto::v1;
use std::time::Duration;

impl Collection {
    /// Like [`Collection::add_on_number`], but a key without a lease gets one that ends after `ttl` (at least
    /// one second).
    pub async fn add_on_number_for(
        &self,
        key: &str,
        by: &Value,
        ttl: Duration,
    ) -> Result<(u64, Option<Value>), Error> {
        let ttl_if_none_milliseconds = ttl_milliseconds(ttl).max(1);
        let add =
            v1::ItemOperation { ttl_if_none_milliseconds, ..Operation::add_on_number(key, by).to_item() };
        self.apply_item(add, Effect::Write).await.map(|done| (done.version, done.value))
    }

    /// Applies a single operation, which needs no commit.
    pub(crate) async fn apply_one(&self, operation: Operation) -> Result<Answer, Error> {
        self.apply_item(operation.to_item(), if operation.is_get() { Effect::Read } else { Effect::Write })
            .await
    }

    async fn apply_item(&self, item: v1::ItemOperation, effect: Effect) -> Result<Answer, Error> {
        let request =
            v1::ExecuteRequest { operations: vec![item.into()], commit: true, ..Default::default() };
        self.execute(request, 1, effect).await?.0.pop().expect("each operation has a result")
    }

    /// Calls `Execute` for this collection. Returns the decoded results and the rest of the response.
    /// `results` is the number of results that the response must have.
    pub(crate) async fn execute(
        &self,
        request: v1::ExecuteRequest,
        results: usize,
        effect: Effect,
    ) -> Result<(Answers, v1::ExecuteResponse), Error> {
        let request = &v1::ExecuteRequest { collection: self.name.to_string(), ..request };
        let (mut response, node) = self.call_as::<v1::ExecuteResponse>(EXECUTE, request, effect).await?;
        Ok((decode_results(core::mem::take(&mut response.results), results, &node.address)?, response))
    }
}
