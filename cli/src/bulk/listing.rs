//! Lists the plain keys of a ring by scanning all of its nodes.
//!
//! An acknowledged key is stored on a quorum of its replicas, so a scan of all live nodes finds it. A scan
//! during rebalancing may miss keys, and is retried.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use client::v1::member::State;
use client::v1::{HeldRequest, HeldResponse, Member};
use client::{Client, Error};
use errors::Diagnostic;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The requested page size. A node may return fewer keys.
const PAGE_KEYS: u32 = 1000;
/// Scan attempts on a ring that keeps changing, and the pause between them.
const TRIES_MAX: usize = 60;
const PAUSE: Duration = Duration::from_millis(500);

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Expiry {
    At(Instant),
    Never,
    /// The nodes that have the key are too old to report TTLs.
    Unknown,
}

/// A key's metadata, merged across its replicas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListedKey {
    /// The highest version that a replica has.
    pub(crate) version: u64,
    pub(crate) bytes: u64,
    pub(crate) expiry: Expiry,
}

impl ListedKey {
    /// Adds what another replica holds.
    pub(crate) fn merge(&mut self, held: ListedKey) {
        if held.version > self.version {
            *self = held;
        } else if held.version == self.version {
            // Only the leader reports the remaining TTL. The other replicas report the full one.
            self.expiry = self.expiry.min(held.expiry);
        }
    }
}

/// The result of one scan.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) keys: BTreeMap<String, ListedKey>,
}

impl Listing {
    pub(crate) fn add(&mut self, key: String, held: ListedKey) {
        self.keys.entry(key).or_insert(held).merge(held);
    }
}

/// Lists the keys of one ring.
#[derive(Debug)]
pub(crate) struct KeyScanner {
    client: Client,
    given: Vec<String>,
    target: ClientOptions,
}

impl KeyScanner {
    pub(crate) fn new(client: Client, given: &[String], target: ClientOptions) -> KeyScanner {
        KeyScanner { client, given: given.to_vec(), target }
    }

    /// All keys, from a scan during which no replica moved.
    pub(crate) async fn list(&self) -> Result<Listing, Diagnostic> {
        for _ in 0..TRIES_MAX {
            let before = self.client.ring().await.map_err(diagnose)?;
            let listing = self.scan().await;
            if before == self.client.ring().await.map_err(diagnose)? {
                return listing;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(Diagnostic::new(
            errors::NO_QUORUM,
            "the keys of the source cannot be listed",
            format!("its membership changed during each of {TRIES_MAX} scans"),
            "wait until 'kvnode status' shows that the source is fully replicated, then run the same command again",
        ))
    }

    /// All keys, though some may be missing while replicas move.
    pub(crate) async fn scan(&self) -> Result<Listing, Diagnostic> {
        let mut reading = JoinSet::new();
        for node in self.nodes().await? {
            reading.spawn(scan_node(node));
        }
        let mut listing = Listing::default();
        while let Some(page) = reading.join_next().await {
            let ended = |e: tokio::task::JoinError| {
                Diagnostic::new(
                    errors::INTERNAL,
                    "a scan task failed",
                    e.to_string(),
                    "run the command again",
                )
            };
            for (key, held) in page.map_err(ended)?.map_err(diagnose)? {
                listing.add(key, held);
            }
        }
        Ok(listing)
    }

    /// A client for each live node, at a given endpoint or else at the node's advertised client address.
    pub(crate) async fn nodes(&self) -> Result<Vec<Client>, Diagnostic> {
        let members = self.client.members().await.map_err(diagnose)?;
        let mut given = BTreeMap::new();
        for endpoint in &self.given {
            if let Ok(client) = self.target.connect_node(endpoint).await
                && let Ok(members) = client.members().await
                && let Some(node) = members.into_iter().find(|m| m.is_self).and_then(|m| m.node)
            {
                given.insert(node.id, client);
            }
        }
        let is_in_ring = |m: &&Member| matches!(m.state(), State::Alive | State::Leaving | State::Suspected);
        let mut nodes: BTreeMap<String, Client> = BTreeMap::new();
        for m in members.iter().filter(is_in_ring) {
            let id = m.node.as_ref().map_or("", |n| n.id.as_str());
            if nodes.contains_key(&m.client_address) && !given.contains_key(id) {
                continue;
            }
            let client = match given.remove(id) {
                Some(client) => client,
                None => self
                    .target
                    .connect_node(&self.with_given_scheme(&m.client_address))
                    .await
                    .map_err(|e| unreachable_node(m, e))?,
            };
            nodes.insert(m.client_address.clone(), client);
        }
        Ok(nodes.into_values().collect())
    }

    /// The address of a member, with the scheme of the endpoints that were given.
    fn with_given_scheme(&self, address: &str) -> String {
        let scheme = self.given.first().and_then(|g| g.split_once("://"));
        scheme.map_or_else(|| address.to_owned(), |(scheme, _)| format!("{scheme}://{address}"))
    }
}

fn unreachable_node(m: &Member, e: Error) -> Diagnostic {
    let address = m.node.as_ref().map_or("", |n| n.overlay_address.as_str());
    let why = diagnose(e);
    Diagnostic::new(
        errors::CANNOT_CONNECT,
        format!("cannot list the keys of the node at {address}"),
        format!("it advertises the client address \"{}\": {}", m.client_address, why.cause),
        "pass an address for every node of the source: --from HOST:PORT,HOST:PORT,...",
    )
}

/// Lists one node's keys, page by page.
async fn scan_node(node: Client) -> Result<Vec<(String, ListedKey)>, Error> {
    let mut all = Vec::new();
    let mut first_position = format!("{:032x}", 0);
    while !first_position.is_empty() {
        let request = HeldRequest {
            prefix: String::new(),
            first_position,
            last_position: format!("{:032x}", u128::MAX),
            keys_max: PAGE_KEYS,
        };
        let page = node.held(request).await?;
        first_position = page.next_position.clone();
        all.extend(listed_keys(page));
    }
    Ok(all)
}

/// The keys of a page that has just been received.
pub(crate) fn listed_keys(page: HeldResponse) -> impl Iterator<Item = (String, ListedKey)> {
    let now = Instant::now();
    page.keys.into_iter().map(move |key| {
        let expiry = match key.ttl_milliseconds {
            Some(ttl) => now.checked_add(Duration::from_millis(ttl)).map_or(Expiry::Never, Expiry::At),
            None if page.reports_ttls => Expiry::Never,
            None => Expiry::Unknown,
        };
        (key.key, ListedKey { version: key.version, bytes: key.value_bytes, expiry })
    })
}
