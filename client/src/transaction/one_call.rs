//! Transactions whose operations are known in advance, so that the server can retry them.

use super::log::{Answers, Log, OPERATIONS_PER_CALL_MAX, check_answers};
use super::retries::Retries;
use crate::Client;
use crate::batch::Operation;
use crate::error::Error;
use tokio::time::Instant;

impl Client {
    /// Runs `operations` in order as one transaction, at most once. If one fails, nothing is written, and that error is returned.
    ///
    /// Up to 1000 operations take one call, which the server retries after a conflict, so it suits contended keys. Before feature
    /// level 4, the client may need more calls and retries itself.
    ///
    /// `Ok` means committed. Among the results, a get of a missing key is [`Error::NotFound`]. They are `None` if the response was
    /// lost and a node has confirmed the commit, or if their values exceed 64 MiB. If the request was lost, it runs again. The error is
    /// [`Error::Unknown`] only if no node can tell the outcome in time.
    pub async fn commit(&self, operations: &[Operation]) -> Result<Option<Answers>, Error> {
        self.commit_operations(operations, 0).await
    }

    /// Like [`Client::commit`], but the first attempt runs the operations in one call and commits them in another. Its results
    /// then survive a lost response. Only after a conflict does the server take over the retries.
    pub async fn prepare_and_commit(&self, operations: &[Operation]) -> Result<Option<Answers>, Error> {
        self.commit_operations(operations, 1).await
    }

    async fn commit_operations(
        &self,
        operations: &[Operation],
        prepared_attempts: u32,
    ) -> Result<Option<Answers>, Error> {
        if operations.iter().all(Operation::is_get) {
            return self.read_together(operations).await.map(Some);
        }
        let mut retries = Retries::new(self);
        let mut fits_one_call = operations.len() <= OPERATIONS_PER_CALL_MAX;
        loop {
            let log = Log::new(self, retries.conflicts);
            let is_one_call = fits_one_call && retries.conflicts >= prepared_attempts;
            let result = if is_one_call {
                log.commit(operations, retries.deadline).await
            } else {
                commit_prepared(log, operations, retries.deadline).await.map(Some)
            };
            match result {
                Ok(answers) => return Ok(answers.filter(|all| check_answers(operations, all).is_ok())),
                // Before feature level 4, a node may refuse a commit id for keys that are not in the log.
                Err(e) if is_one_call && e.has_code(errors::LOG_MALFORMED) => fits_one_call = false,
                Err(e) => retries.back_off(e).await?,
            }
        }
    }
}

async fn commit_prepared(
    mut log: Log,
    operations: &[Operation],
    deadline: Instant,
) -> Result<Answers, Error> {
    let mut answers = Vec::with_capacity(operations.len());
    for part in operations.chunks(OPERATIONS_PER_CALL_MAX) {
        answers.extend(log.execute(part).await?);
    }
    check_answers(operations, &answers)?;
    log.commit(&[], deadline).await?;
    Ok(answers)
}
