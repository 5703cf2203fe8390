//! Deletes the keys with a prefix, however many there are.

use super::{Keys, Kind, Listing, Pages};
use crate::{Client, Collection, Condition, Edit, EditOutcome, Error, Operation, Span};

/// Limits on the plain keys in one batch. The last key may exceed the limit on bytes.
const BATCH_KEYS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 64 << 10;

impl Keys {
    /// Deletes the keys with a prefix, and adds their number to `deleted`, also if it stops halfway. An error is only about
    /// the last request.
    ///
    /// A collection's keys are deleted in one revision if that is within the limits of an edit. That revision is returned.
    pub async fn delete_prefix(&self, prefix: &str, deleted: &mut u64) -> Result<Option<u64>, Error> {
        let pages = self.pages(Listing::prefix(prefix));
        match &self.0 {
            Kind::Plain(client) => delete_plain_keys(client, pages, deleted).await.map(|()| None),
            Kind::Collection(collection) => delete_items(collection, prefix, pages, deleted).await,
        }
    }
}

async fn delete_items(
    collection: &Collection,
    prefix: &str,
    mut pages: Pages<'_>,
    deleted: &mut u64,
) -> Result<Option<u64>, Error> {
    match collection.edit(Edit::new().delete(Span::prefix(prefix))).await {
        Err(e) if e.has_code(errors::CHANGE_TOO_LARGE) => {}
        Err(e) => return Err(e),
        Ok(edited) => {
            let count = if let [EditOutcome::Deleted(count)] = edited.results[..] { count } else { 0 };
            *deleted += count;
            return Ok((count > 0).then_some(edited.revision));
        }
    }
    let mut from = prefix.to_owned();
    while let Some(page) = pages.next().await? {
        let Some(last) = page.last() else { continue };
        let to = format!("{}\0", last.key());
        *deleted += collection.delete(Span::from_to(&from, &to)).await?;
        from = to;
    }
    Ok(None)
}

async fn delete_plain_keys(kv: &Client, mut pages: Pages<'_>, deleted: &mut u64) -> Result<(), Error> {
    while let Some(page) = pages.next().await? {
        let mut keys = page.iter().peekable();
        while keys.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(listed) = keys.next_if(|_| batch.len() < BATCH_KEYS_MAX && bytes < BATCH_BYTES_MAX)
            {
                bytes += listed.key().len();
                batch.push(Operation::delete(listed.key(), Condition::Always));
            }
            let answers = kv.batch(&batch).await?;
            *deleted += ring::to_u64(answers.iter().flatten().filter(|answer| answer.existed).count());
            // An unknown outcome must not be hidden by an error that says "not applied".
            let failures = answers.into_iter().filter_map(Result::err);
            if let Some(failure) = failures.max_by_key(|e| matches!(e, Error::Unknown(_))) {
                return Err(failure);
            }
        }
    }
    Ok(())
}
