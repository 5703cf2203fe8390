//! A watch of plain keys that fails over to another node, and a mirror that lists again by itself.
//!
//! Invariant: a new stream starts at a position whose events have all been returned, so a state may repeat,
//! but none is missed.

use crate::find::{Filter, documents, optional_value};
use crate::route::Target;
use crate::stream::{Stream, cannot_continue};
use crate::{Client, Entry, Error};
use proto::v1;
use std::collections::BTreeMap;

/// Where a watch of plain keys starts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// With the next change.
    Now,
    /// With the current values.
    WithValues,
    /// At the [`KeyWatch::position`] of an earlier watch of the same prefix.
    Position(Vec<u8>),
}

/// The new states of some plain keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChanges {
    /// Each key with its entry, or with `None` if it is gone or does not match the filter.
    pub events: Vec<(String, Option<Entry>)>,
    /// Whether more of the initial values follow.
    pub is_listing: bool,
    /// Whether [`KeyWatch::position`] has moved.
    pub has_new_position: bool,
    /// The number of partitions that the node cannot reach. Their changes follow when it can.
    pub partitions_unreachable: u32,
}

/// A watch of plain keys; see [`Client::watch_keys`]. Dropping it ends it.
#[derive(Debug)]
pub struct KeyWatch {
    client: Client,
    /// The request that resumes it.
    request: v1::WatchKeysRequest,
    /// The address of the node that has sent some of the initial values, until the rest has arrived. The
    /// watch has no position then, so it cannot resume on another stream.
    listed_at: Option<String>,
    stream: Option<Stream<v1::WatchKeysResponse>>,
    partitions_unreachable: u32,
    /// Whether a new stream has changed `partitions_unreachable`, and `next` has not reported that yet.
    has_reach_changed: bool,
}

impl Client {
    /// Watches the plain keys with a prefix. The watch is established when this returns.
    ///
    /// A copy that applies the changes converges on the ring's state, and no key goes back in time.
    /// Intermediate values may be skipped, a state may be repeated, and different keys have no common order.
    /// [`Client::mirror`] keeps such a copy.
    pub async fn watch_keys(
        &self,
        prefix: &str,
        filter: Option<Filter>,
        start: Start,
    ) -> Result<KeyWatch, Error> {
        let with_values = start == Start::WithValues;
        let position =
            if let Start::Position(position) = start { position.into() } else { Default::default() };
        let request = v1::WatchKeysRequest {
            prefix: prefix.to_owned(),
            filter: filter.map(|f| f.0),
            position,
            with_values,
        };
        let mut watch = KeyWatch {
            client: self.clone(),
            request,
            listed_at: None,
            stream: None,
            partitions_unreachable: 0,
            has_reach_changed: false,
        };
        watch.connect().await?;
        Ok(watch)
    }

    /// Reads the plain keys with a prefix into a copy that [`Mirror::changed`] keeps up to date.
    ///
    /// ```no_run
    /// # async fn example(kv: client::Client) -> Result<(), client::Error> {
    /// let mut config = kv.mirror("cfg/", None).await?;
    /// loop {
    ///     println!("{:?}", config.entries().get("cfg/limit"));
    ///     config.changed().await?;
    /// }
    /// # }
    /// ```
    pub async fn mirror(&self, prefix: &str, filter: Option<Filter>) -> Result<Mirror, Error> {
        let (client, prefix) = (self.clone(), prefix.to_owned());
        let mut mirror = Mirror {
            client,
            prefix,
            filter,
            watch: None,
            entries: BTreeMap::new(),
            listed: None,
            partitions_unreachable: 0,
        };
        while mirror.watch.is_none() || mirror.listed.is_some() {
            mirror.step().await?;
        }
        Ok(mirror)
    }
}

impl KeyWatch {
    /// The token from which another watch can continue this one. It is empty until the initial values have
    /// ended.
    pub fn position(&self) -> &[u8] {
        &self.request.position
    }

    /// The number of partitions that the node could not reach when it last reported.
    pub fn partitions_unreachable(&self) -> u32 {
        self.partitions_unreachable
    }

    /// Opens a stream at the current position. Its first message has no events.
    async fn connect(&mut self) -> Result<(), Error> {
        if let Some(endpoint) = &self.listed_at {
            let cause = "its stream ended before all initial values had arrived".to_owned();
            return Err(cannot_continue(endpoint, "its listing was interrupted", cause, "start it again"));
        }
        let request = &self.request;
        let call = |channel| async move { documents(channel).watch_keys(request.clone()).await };
        let (first, stream) = Stream::open(&self.client, Target::Near, None, call).await?;
        self.request.position = first.position;
        self.has_reach_changed = self.partitions_unreachable != first.partitions_unreachable;
        self.partitions_unreachable = first.partitions_unreachable;
        self.stream = Some(stream);
        Ok(())
    }

    /// Waits for changes. Every few seconds it returns without any. It is cancel safe: dropping the future
    /// loses nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Rejected`] with the code `KV-COL-001` if changes were missed. Discard what you have, and
    /// start again with [`Start::WithValues`]. After [`Error::Unavailable`] and [`Error::CannotConnect`], the
    /// next call resumes the watch.
    pub async fn next(&mut self) -> Result<KeyChanges, Error> {
        loop {
            if self.stream.is_none() {
                self.connect().await?;
            }
            if core::mem::take(&mut self.has_reach_changed) {
                return Ok(KeyChanges {
                    events: Vec::new(),
                    is_listing: self.request.with_values,
                    has_new_position: false,
                    partitions_unreachable: self.partitions_unreachable,
                });
            }
            // `None` means that the stream has ended and was dropped, so the next pass opens another.
            let Some((message, node)) = Stream::next(&mut self.stream, &self.client).await? else { continue };
            let v1::WatchKeysResponse { events, position, is_listing, partitions_unreachable, warnings: _ } =
                message;
            let event = |v1::KeyEvent { key, value, version }| {
                Ok((key, optional_value(value, &node.address)?.map(|value| Entry { value, version })))
            };
            let events = events.into_iter().map(event).collect::<Result<Vec<_>, Error>>();
            // If an event cannot be decoded, the stream is dropped, because its next position would skip
            // these events.
            let events = events.inspect_err(|_| self.stream = None)?;
            self.partitions_unreachable = partitions_unreachable;
            let has_new_position = !position.is_empty();
            if has_new_position {
                (self.request.position, self.request.with_values, self.listed_at) = (position, false, None);
            } else if is_listing && !events.is_empty() {
                self.listed_at = Some(node.address.clone());
            }
            return Ok(KeyChanges { events, is_listing, has_new_position, partitions_unreachable });
        }
    }
}

/// A copy of the plain keys with a prefix; see [`Client::mirror`].
#[derive(Debug)]
pub struct Mirror {
    client: Client,
    prefix: String,
    filter: Option<Filter>,
    watch: Option<KeyWatch>,
    entries: BTreeMap<String, Entry>,
    /// The initial values of a new watch, while they arrive. They replace `entries` once they are complete.
    listed: Option<BTreeMap<String, Entry>>,
    partitions_unreachable: u32,
}

impl Mirror {
    /// The keys and their values, as of the last change.
    pub fn entries(&self) -> &BTreeMap<String, Entry> {
        &self.entries
    }

    /// The number of partitions whose keys may be out of date, because the node cannot reach them.
    pub fn partitions_unreachable(&self) -> u32 {
        self.partitions_unreachable
    }

    /// Waits until some entries have changed, and returns their keys. If changes were missed, it lists the
    /// keys again, and replaces all entries at once. It is cancel safe, and after an error the next call
    /// continues.
    pub async fn changed(&mut self) -> Result<Vec<String>, Error> {
        loop {
            let changed = self.step().await?;
            if !changed.is_empty() {
                return Ok(changed);
            }
        }
    }

    /// Starts a watch if there is none, or else handles its next response. Returns the keys whose entries
    /// have changed, which may be none.
    async fn step(&mut self) -> Result<Vec<String>, Error> {
        let Some(watch) = &mut self.watch else {
            self.watch =
                Some(self.client.watch_keys(&self.prefix, self.filter.clone(), Start::WithValues).await?);
            self.listed = Some(BTreeMap::new());
            return Ok(Vec::new());
        };
        let changes = match watch.next().await {
            // Changes were missed, or the listing was interrupted. The next step lists again.
            Err(e) if e.detail().is_some_and(|detail| detail.is_any_of(&[errors::REVISION_COMPACTED])) => {
                self.watch = None;
                return Ok(Vec::new());
            }
            changes => changes?,
        };
        self.partitions_unreachable = changes.partitions_unreachable;
        let Some(listed) = &mut self.listed else {
            let apply = |(key, entry): (String, Option<Entry>)| {
                let former = match &entry {
                    Some(entry) => self.entries.insert(key.clone(), entry.clone()),
                    None => self.entries.remove(&key),
                };
                (former != entry).then_some(key)
            };
            return Ok(changes.events.into_iter().filter_map(apply).collect());
        };
        listed.extend(changes.events.into_iter().filter_map(|(key, entry)| Some((key, entry?))));
        let Some(listed) = self.listed.take_if(|_| !changes.is_listing) else { return Ok(Vec::new()) };
        // The listing is complete. The changed keys are those that differ, and those left over in `former`.
        let mut former = core::mem::replace(&mut self.entries, listed);
        let differs = |(key, entry): &(&String, &Entry)| former.remove(*key).as_ref() != Some(*entry);
        let written: Vec<String> = self.entries.iter().filter(differs).map(|(key, _)| key.clone()).collect();
        Ok(written.into_iter().chain(former.into_keys()).collect())
    }
}
