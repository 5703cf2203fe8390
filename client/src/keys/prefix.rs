//! Deletes the keys with a prefix, however many there are.
//!
//! Plain keys are listed, and deleted in batches. A collection's keys are deleted with one edit. If that is
//! too large, they are deleted in *parts*: consecutive spans, each in a revision of its own.

use super::{Keys, Kind, Listed, Listing, Pages};
use crate::{Client, Collection, Condition, Edit, EditOutcome, Error, Operation, Span};
use ring::{Offset, Space};

/// Limits on the plain keys in one batch. The last key may exceed the limit on bytes.
const BATCH_KEYS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 64 << 10;
/// The default of `--replication-factor`, on which a key's partition depends.
const USUAL_REPLICATION_FACTOR: u8 = 3;
/// Limits on each revision of a collection's deletion that needs several. The last page of keys may exceed
/// them.
const PART_KEYS: usize = 50_000;
const PART_KEY_BYTES: usize = 4 << 20;

/// What [`Keys::delete_prefix_with_revisions`] has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixDeletion {
    /// The number of deleted keys.
    pub keys: u64,
    /// In a collection, the revisions that have deleted them. [`Collection::undo_ranges`] brings the keys
    /// back.
    pub revisions: Vec<u64>,
}

impl Keys {
    /// Deletes the keys with a prefix, and adds their number to `deleted`, also if it stops halfway. An error
    /// is only about the last request.
    ///
    /// A collection's keys are deleted in one revision if that is within the limits of an edit. That revision
    /// is returned.
    pub async fn delete_prefix(&self, prefix: &str, deleted: &mut u64) -> Result<Option<u64>, Error> {
        let mut done = PrefixDeletion::default();
        let result = self.delete_prefix_with_revisions(prefix, &mut done).await;
        *deleted += done.keys;
        result.map(|()| if let [only] = done.revisions[..] { Some(only) } else { None })
    }

    /// Like [`Keys::delete_prefix`], and adds all revisions to `done`.
    pub async fn delete_prefix_with_revisions(
        &self,
        prefix: &str,
        done: &mut PrefixDeletion,
    ) -> Result<(), Error> {
        match &self.0 {
            Kind::Plain(client) => {
                delete_plain_keys(client, self.pages(Listing::prefix(prefix)), &mut done.keys).await
            }
            Kind::Collection(collection) => delete_items(self, collection, prefix, done).await,
        }
    }
}

async fn delete_span(collection: &Collection, span: Span, done: &mut PrefixDeletion) -> Result<(), Error> {
    let edited = collection.edit(Edit::new().delete(span)).await?;
    if let [EditOutcome::Deleted(count @ 1..)] = edited.results[..] {
        done.keys += count;
        done.revisions.push(edited.revision);
    }
    Ok(())
}

async fn delete_items(
    keys: &Keys,
    collection: &Collection,
    prefix: &str,
    done: &mut PrefixDeletion,
) -> Result<(), Error> {
    let refusal = match delete_span(collection, Span::prefix(prefix), done).await {
        Err(e) if e.has_code(errors::CHANGE_TOO_LARGE) => e,
        result => return result,
    };
    let (mut from, mut after) = (prefix.to_owned(), String::new());
    loop {
        // Each part has a listing of its own, because the deletions may compact the revision of an earlier
        // one.
        let Some(last) =
            last_of_part(keys.pages(Listing { after: &after, ..Listing::prefix(prefix) })).await?
        else {
            return Ok(());
        };
        // A key that is not UTF-8 arrives altered, so no span can end at it. All that is left is to delete
        // the rest at once, which has already been refused if this is the first part.
        if last.contains(char::REPLACEMENT_CHARACTER) {
            return if after.is_empty() {
                Err(refusal)
            } else {
                delete_span(collection, Span::prefix(prefix), done).await
            };
        }
        // The span ends just after `last`. It includes the hidden records of Consul's API, whose keys are
        // `last` followed by a zero byte.
        let to = format!("{last}\u{1}");
        delete_span(collection, Span::from_to(&from, &to), done).await?;
        (from, after) = (to, last);
    }
}

/// Lists the keys of the next part. Returns the last that has arrived unaltered, or else any of them. `None`
/// means that no keys are left.
async fn last_of_part(mut pages: Pages<'_>) -> Result<Option<String>, Error> {
    let (mut last, mut keys, mut bytes) = (None, 0, 0);
    while keys < PART_KEYS
        && bytes < PART_KEY_BYTES
        && let Some(page) = pages.next().await?
    {
        keys += page.len();
        bytes += page.iter().map(|listed| listed.key().len()).sum::<usize>();
        let exact = page.iter().rfind(|listed| !listed.key().contains(char::REPLACEMENT_CHARACTER));
        let name = |listed: &Listed| listed.key().to_owned();
        last = exact.map(name).or(last).or_else(|| page.last().map(name));
    }
    Ok(last)
}

/// Orders keys by their partitions, whatever their number. With another replication factor, each partition's
/// keys form a few runs instead of one, so the client need not know the ring.
fn partition_order(key: &str) -> Option<Offset> {
    let (_, offset) = Space::new(USUAL_REPLICATION_FACTOR)?.locate(key.as_bytes());
    Some(offset)
}

async fn delete_plain_keys(kv: &Client, mut pages: Pages<'_>, deleted: &mut u64) -> Result<(), Error> {
    let mut keys_max = BATCH_KEYS_MAX;
    while let Some(mut page) = pages.next().await? {
        if page.len() > BATCH_KEYS_MAX {
            // Each partition of a batch needs its own messages and votes, so a batch should have few of them.
            page.sort_by_cached_key(|listed| partition_order(listed.key()));
        }
        let mut keys = page.iter().peekable();
        while keys.peek().is_some() {
            let (mut batch, mut bytes, unsent) = (Vec::new(), 0, keys.clone());
            while let Some(listed) = keys.next_if(|_| batch.len() < keys_max && bytes < BATCH_BYTES_MAX) {
                bytes += listed.key().len();
                batch.push(Operation::delete(listed.key(), Condition::Always));
            }
            let answers = match kv.batch(&batch).await {
                // A node that is short of memory still takes small requests.
                Err(e) if e.has_code(errors::REQUEST_MEMORY_EXHAUSTED) && batch.len() > 1 => {
                    (keys, keys_max) = (unsent, batch.len() / 2);
                    continue;
                }
                answers => answers?,
            };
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

#[cfg(test)]
mod tests {
    use super::*;
    use ring::Partitions;
    use std::collections::BTreeSet;

    #[test]
    fn a_batch_of_a_full_page_has_few_partitions() {
        let mut keys: Vec<String> = (0..10_000).map(|number| format!("k/{number}")).collect();
        keys.sort_by_cached_key(|key| partition_order(key));
        let partitions = Partitions::new(Space::new(3).unwrap(), Partitions::COUNT_DEFAULT).unwrap();
        for batch in keys.chunks(BATCH_KEYS_MAX) {
            let used: BTreeSet<_> = batch.iter().map(|key| partitions.locate(key.as_bytes()).0).collect();
            // In the order of the keys, it would have about 400.
            assert!(used.len() < 80, "{}", used.len());
        }
    }
}
