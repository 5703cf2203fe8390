//! Counts the effects of each call of the application.
//!
//! Each call reads the key `other`, which never exists, and then raises a counter of its own, which did not
//! exist either. So no version check stops a second application: the call either adds to its counter without
//! reading it, or finds it absent again after [`Effects::collect`] has deleted it.
//!
//! Invariants, which [`Effects::check`] checks:
//! 1. A call has one effect after a success, none after a denial, and at most one after an unknown outcome.
//! 2. A mixed call has as many effects among the plain keys as in the collection.

use super::driver::Reply;
use super::site::Site;
use harness::Res;
use harness::poll::ensure;
use std::collections::BTreeMap;

/// The drivers use it too.
pub(super) const COLLECTION: &str = "effects";
const PREFIX: &str = "effect/";
/// Finds a [`Call::key`] in a request of any protocol, or in the key of a counter.
pub(super) const KEY_PATTERN: &str = r"effect/[A-Za-z-]+/\d{6}";
/// The flags with which a command reaches the plain keys, and the collection.
const HALVES: [&[&str]; 2] = [&[], &["--collection", COLLECTION]];

/// The keys that a transaction uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Space {
    Plain,
    Collection,
    Mixed,
}

impl Space {
    /// Whether it includes each of the [`HALVES`].
    fn halves(self) -> [bool; 2] {
        [self != Space::Collection, self != Space::Plain]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Function,
    OneCall,
}

/// A call that a client has made.
#[derive(Debug)]
pub(super) struct Call {
    /// Its counter. A function that reads nothing creates a key below it in each run instead.
    pub(super) key: String,
    pub(super) space: Space,
    pub(super) reply: Reply,
}

/// What the keys of a client's calls of one kind start with.
pub(super) fn prefix(client: &str, space: Space, form: Form) -> String {
    format!("{PREFIX}{client}-{space:?}-{form:?}")
}

/// Makes these calls fail, until their counters are collected: each counter gets a value that is no number.
pub(super) fn block(site: &Site, keys: &[String]) -> Res<()> {
    HALVES.iter().try_for_each(|half| {
        transact(site, half, keys.iter().map(|key| format!("put {key} blocked"))).map(drop)
    })
}

fn transact(site: &Site, half: &[&str], operations: impl Iterator<Item = String>) -> Res<String> {
    let operations = Vec::from_iter(operations);
    site.run(&[&["txn"], half, &Vec::from_iter(operations.iter().map(String::as_str))].concat())
}

/// The effects by call, in each of the [`HALVES`].
#[derive(Clone, Default)]
pub(super) struct Effects(BTreeMap<String, [i64; 2]>);

impl Effects {
    /// Adds the lines with a key and a number.
    fn add(&mut self, half: usize, lines: &str) {
        for (key, value) in lines.lines().filter_map(|line| line.split_once('\t')) {
            let call = key.split('/').take(3).collect::<Vec<_>>().join("/");
            self.0.entry(call).or_default()[half] += value.parse().unwrap_or(0);
        }
    }

    /// Reads and deletes the counters in one step, as the consumer of a queue does.
    pub(super) fn collect(&mut self, site: &Site) -> Res<()> {
        for (index, half) in HALVES.into_iter().enumerate() {
            let keys = site.run(&[&["ls", PREFIX], half].concat())?;
            if !keys.is_empty() {
                let operations = keys.lines().flat_map(|key| [format!("get {key}"), format!("del {key}")]);
                self.add(index, &transact(site, half, operations)?);
            }
        }
        Ok(())
    }

    /// Compares the collected and the remaining counters with the outcomes that the clients have reported.
    pub(super) fn check(&self, site: &Site, calls: &[Call]) -> Res<()> {
        let mut all = self.clone();
        for (index, half) in HALVES.into_iter().enumerate() {
            all.add(index, &site.run(&[&["ls", PREFIX, "--values", "--snapshot"], half].concat())?);
        }
        let (mut cases, mut wrong) = (BTreeMap::<_, usize>::new(), Vec::new());
        for Call { key, space, reply } in calls {
            let found = all.0.remove(key).unwrap_or_default();
            let count = found[0].max(found[1]);
            let (outcome, allowed) = match reply {
                Reply::Done(_) => ("succeeded", 1..=1),
                Reply::NotApplied(_) => ("were denied", 0..=0),
                Reply::Unknown(_) => ("stayed unknown", 0..=1),
            };
            *cases.entry((outcome, count)).or_default() += 1;
            if !allowed.contains(&count) {
                wrong.push(format!("{key} was applied {count} times, and gave {reply:?}"));
            } else if found != space.halves().map(|is_used| if is_used { count } else { 0 }) {
                wrong.push(format!("{key} has the effects {found:?} in the plain keys and the collection"));
            }
        }
        for ((outcome, count), calls) in cases {
            println!("{calls} calls {outcome}, with {count} effects each");
        }
        wrong.extend(all.0.keys().map(|key| format!("{key} belongs to no call")));
        ensure(wrong.is_empty(), || wrong.join("\n"))
    }
}
