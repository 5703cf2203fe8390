//! `copy`: copies all keys, TTLs, collections and leases between two online rings, through their client
//! ports.
//!
//! Each key is read from a quorum of the source and written once to the destination. Further passes then scan
//! the source again and copy what has changed, until a pass finds nothing new.
//!
//! Invariants:
//! 1. Values that other clients wrote at the destination are overwritten only with `--overwrite`.
//! 2. An interrupted copy can be rerun: keys that were already copied are recognized by their value.
//! 3. Each key is counted once: as copied, skipped or differing.
//! 4. A key, TTL or quota that may not have been copied produces a warning and exit code 8. So does a key
//!    that only the destination has, unless `--delete` removes it.

mod collections;
mod counts;
mod etcd;
mod extra_keys;
mod keys;
mod leases;
mod progress;
mod quotas;
mod rings;

use crate::bulk::lister::Lister;
use crate::bulk::listing::{Expiry, Listing};
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::input::usage;
use crate::left_behind;
use crate::options::{ClientOptions, endpoint};
use crate::output::{Output, rows_of};
use clap::Args;
use client::Client;
use collections::CollectionCopier;
use counts::Counts;
use errors::{Diagnostic, count_text};
use etcd::EtcdFlags;
use extra_keys::ExtraKeys;
use indicatif::ProgressBar;
use keys::{KeyCopier, KeyOutcome, KeyTask};
use rings::{connect, ring_of};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// Limits on a batch's keys and value bytes. The last value may exceed the byte limit.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// Bounds the catch-up passes over a source that is written continuously.
const PASSES_MAX: usize = 10;

/// Copy all keys, collections and leases from one ring to another.
///
/// Keys keep their remaining TTL, leases their id and TTL, and collections their
/// quota. Indexes are copied too, but users, revisions and history are not.
///
/// Both rings stay online, and changes made at the source during the copy are
/// copied too. Run it again to resume after an interruption, or to catch up.
/// If the destination has keys that the source does not, such as those that were
/// deleted since an earlier copy, the exit code is 8, unless --delete is given.
///
/// With --from etcd://HOST:PORT, copies a live etcd into the key space that the
/// ring serves at that address and to that user, verifies it, and raises its
/// revision above etcd's.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  kvnode copy --from 10.2.1.3 --to 10.3.1.3\n  \
    kvnode copy --from 10.2.1.3,10.2.1.4 --to 10.3.1.3 --overwrite --delete -o json\n  \
    kvnode copy --from etcd://10.2.1.3:2379 --to 10.3.1.3 --follow")]
pub(crate) struct Copy {
    /// Client addresses of the source ring. For etcd, each address is etcd://HOST:PORT
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true, value_parser = source)]
    from: Vec<String>,
    /// Client addresses of the destination ring
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', required = true, value_parser = endpoint)]
    to: Vec<String>,
    /// Token for the source ring, if it differs from the destination's (--token)
    #[arg(long, value_name = "TOKEN")]
    from_token: Option<String>,
    /// Read that token from a file, and again when it changes
    #[arg(long, value_name = "FILE", conflicts_with = "from_token")]
    from_token_file: Option<std::path::PathBuf>,
    /// Overwrite keys that have a different value at the destination. From etcd,
    /// also delete the keys of etcd's collection that the source does not have
    #[arg(long)]
    overwrite: bool,
    /// Delete the keys that only the destination has, in all collections too,
    /// except for the locks and registrations of its own clients
    #[arg(long)]
    delete: bool,
    /// With --delete: do not ask on a terminal
    #[arg(long, requires = "delete")]
    yes: bool,
    #[command(flatten)]
    etcd: EtcdFlags,
}

/// Parses an address of a ring or of etcd.
fn source(text: &str) -> Result<String, String> {
    errors::text::trimmed(text).strip_prefix(etcd::SCHEME).map_or_else(|| endpoint(text), etcd::endpoint)
}

/// The copy state of every plain key.
#[derive(Debug, Default)]
struct KeyLedger {
    /// Copied keys, with their source and destination versions.
    copied: BTreeMap<String, (u64, u64)>,
    /// Keys that already had the same value, with their source and destination versions.
    skipped: BTreeMap<String, (u64, u64)>,
    /// Keys with a different value at the destination, with their source version.
    differing: BTreeMap<String, u64>,
    /// Keys that changed at the source after the first scan.
    changed: BTreeSet<String>,
    /// Keys deleted at the source, with the highest version that a lagging replica may still list. A key is
    /// in only one of `copied`, `skipped`, `differing` and `gone`, and may be in `changed` as well.
    gone: BTreeMap<String, u64>,
    /// How many of the deleted keys existed in an earlier pass.
    removed: usize,
    bytes: u64,
}

impl KeyLedger {
    /// Its totals, with those of the collections.
    async fn counts(&self, collections: &CollectionCopier) -> Counts {
        let mut counts = Counts {
            copied: self.copied.len(),
            skipped: self.skipped.len(),
            changed: self.changed.len(),
            removed: self.removed,
            differing: self.differing.len(),
            first_differing: self.differing.keys().next().map(|k| format!("\"{}\"", errors::key_text(k))),
            bytes: self.bytes,
            ..Counts::default()
        };
        collections.count(&mut counts).await;
        counts
    }

    /// The source version that was already handled, and the version of its copy. The latter is `None` if the
    /// key differs or is gone.
    fn known(&self, key: &str) -> Option<(u64, Option<u64>)> {
        let stored_version =
            self.copied.get(key).or_else(|| self.skipped.get(key)).map(|(s, t)| (*s, Some(*t)));
        stored_version.or_else(|| self.differing.get(key).or_else(|| self.gone.get(key)).map(|s| (*s, None)))
    }

    /// Records the outcome for a key. `is_first` says whether this is the first pass.
    fn record(&mut self, work: KeyTask, is_first: bool, outcome: KeyOutcome) {
        // `existed` means that an earlier pass has handled the key.
        let (key, existed) = (work.key, work.handled_version > 0);
        let source = match outcome {
            KeyOutcome::Unchanged => return,
            KeyOutcome::Copied { source, .. }
            | KeyOutcome::AlreadyPresent { source, .. }
            | KeyOutcome::Differs { source } => source,
            // A lagging replica may still list a key that was deleted earlier.
            KeyOutcome::Gone if !existed => {
                self.gone.insert(key, work.listed_version);
                return;
            }
            KeyOutcome::Gone => work.listed_version.max(work.handled_version),
        };
        if existed || !is_first || source != work.listed_version {
            self.changed.insert(key.clone());
        }
        let was_copied = self.copied.remove(&key).is_some();
        for one in [&mut self.differing, &mut self.gone] {
            one.remove(&key);
        }
        self.skipped.remove(&key);
        match outcome {
            KeyOutcome::Copied { destination: stored_version, bytes, .. } => {
                self.bytes += bytes;
                self.copied.insert(key, (source, stored_version));
            }
            // An earlier pass has written the key, so it still counts as copied (invariant 3).
            KeyOutcome::AlreadyPresent { destination: stored_version, .. } if was_copied => {
                self.copied.insert(key, (source, stored_version));
            }
            KeyOutcome::AlreadyPresent { destination: stored_version, .. } => {
                self.skipped.insert(key, (source, stored_version));
            }
            KeyOutcome::Differs { .. } => drop(self.differing.insert(key, source)),
            // `Unchanged` has returned above.
            KeyOutcome::Gone | KeyOutcome::Unchanged => {
                self.removed += 1;
                self.gone.insert(key, source);
            }
        }
    }
}

/// The keys to copy or delete after a scan of the source: those with a version that was not handled yet, and
/// those that an earlier pass has handled but the scan no longer lists.
fn plan_pass(ledger: &KeyLedger, listing: &Listing) -> Vec<KeyTask> {
    let stored_version = listing.keys.iter().filter_map(|(key, held)| {
        let known = ledger.known(key);
        // A replica may be behind what was read from a quorum.
        let is_newer = known.is_none_or(|(source, _)| held.version > source);
        is_newer.then(|| KeyTask {
            key: key.clone(),
            listed_version: held.version,
            bytes: held.bytes,
            expiry: held.expiry,
            handled_version: known.map_or(0, |k| k.0),
            destination_version: known.and_then(|k| k.1),
        })
    });
    let all = ledger.copied.iter().chain(&ledger.skipped);
    let lost = all.filter(|(key, _)| !listing.keys.contains_key(*key));
    let gone = lost.map(|(key, (known, stored_version))| KeyTask {
        key: key.clone(),
        listed_version: 0,
        bytes: 0,
        expiry: Expiry::Never,
        handled_version: *known,
        destination_version: Some(*stored_version),
    });
    stored_version.chain(gone).collect()
}

fn batches(work: Vec<KeyTask>) -> Vec<Vec<KeyTask>> {
    let mut all: Vec<Vec<KeyTask>> = Vec::new();
    let mut bytes = BATCH_BYTES_MAX;
    for w in work {
        match all.last_mut().filter(|b| b.len() < BATCH_KEYS_MAX && bytes < BATCH_BYTES_MAX) {
            Some(batch) => {
                bytes += w.bytes;
                batch.push(w);
            }
            None => {
                bytes = w.bytes;
                all.push(vec![w]);
            }
        }
    }
    all
}

impl Copy {
    /// Makes passes until one finds nothing to write, or until `PASSES_MAX` catch-up passes are done. Then
    /// copies the quotas, settles the keys that only the destination has, and copies the indexes.
    pub(super) async fn run(
        self,
        target: &ClientOptions,
        shows_progress: bool,
    ) -> Result<Output, Diagnostic> {
        if self.is_from_etcd()? {
            return self.etcd.run(&self.from, &self.to, self.overwrite, target, shows_progress).await;
        }
        let mut read = target.clone();
        if let Some(token) = self.from_token.clone() {
            read.replace_token(token);
        } else if let Some(path) = self.from_token_file.clone() {
            read.replace_token_file(path)?;
        }
        let (from, to) = (connect(&self.from, &read).await?, connect(&self.to, target).await?);
        let rings = (ring_of(&from, "from").await?, ring_of(&to, "to").await?);
        if rings.0 == rings.1 {
            return Err(usage(
                "a ring cannot be copied into itself",
                format!("both addresses belong to ring {}", rings.0),
                "pass a node of another ring with --to",
            ));
        }
        let (began, mut ledger, mut warnings) = (Instant::now(), KeyLedger::default(), Vec::new());
        let expiring_keys = Arc::new(expiring_keys(&to, target).await);
        let mut collections = CollectionCopier::new(from.clone(), to.clone(), self.overwrite);
        let copier =
            KeyCopier { from, to, overwrites: self.overwrite, expiring_at_destination: expiring_keys };
        let mut passes = 0;
        let (has_converged, listing) = loop {
            let listing = Lister::new(&copier.from, &read, "").all().await?;
            let work = plan_pass(&ledger, &listing);
            passes += 1;
            let have_keys_converged = work.is_empty();
            let pass = async {
                let bar = if shows_progress {
                    progress::bar(work.len(), passes == 1)
                } else {
                    ProgressBar::hidden()
                };
                copy_all(&copier, work, &mut ledger, &bar, passes == 1).await?;
                collections.sync().await
            };
            let has_converged = match pass.await {
                Ok(have_collections_converged) => have_keys_converged && have_collections_converged,
                Err(why) => return Err(interrupted(why, &ledger.counts(&collections).await)),
            };
            if has_converged || passes > PASSES_MAX {
                break (has_converged, listing);
            }
        };
        warnings.extend(quotas::copy(&copier.to, &collections.quotas, self.overwrite).await);
        if !collections.are_all_listed {
            warnings.push(
                "the source's list of collections is incomplete, so some may be missing at the destination: a member does \
                 not answer or has too many. Check 'kvnode status' there, and copy again"
                    .to_owned(),
            );
        }
        let mut counts = ledger.counts(&collections).await;
        match self.settle_extra_keys(&copier, &collections, &listing, target, &mut counts).await {
            Ok(warning) => warnings.extend(warning),
            Err(why) if self.delete => return Err(why.with("copied", counts.copied).with("skipped", counts.skipped)),
            Err(why) => warnings.push(format!(
                "the destination may have keys that the source does not, because the comparison has failed: {}: {}",
                why.message, why.cause
            )),
        }
        let mut output = result(&counts, rings, began.elapsed(), has_converged, warnings);
        left_behind::report(&mut output, copy_indexes(&copier.from, &copier.to).await);
        Ok(output)
    }

    /// Counts the keys that only the destination has, and with `--delete` deletes them. Returns a warning if
    /// any are left.
    async fn settle_extra_keys(
        &self,
        copier: &KeyCopier,
        collections: &CollectionCopier,
        source: &Listing,
        target: &ClientOptions,
        counts: &mut Counts,
    ) -> Result<Option<String>, Diagnostic> {
        let destination = Lister::new(&copier.to, target, "").all().await?;
        let mut extra = ExtraKeys::find(copier, collections, source, destination).await?;
        let found = extra.count();
        if self.delete && extra.deletable() > 0 {
            self.approve_deletion(&extra, counts)?;
            // The connection may have been closed while the prompt waited.
            extra = extra
                .delete(&connect(&self.to, target).await?)
                .await
                .map_err(|why| interrupted(why, counts))?;
        }
        (counts.deleted, counts.extra) = (found - extra.count(), extra.count());
        let advice = if extra.deletable() == 0 {
            "they belong to locks or registrations there, and stay until their leases end"
        } else if self.delete {
            "some were written meanwhile or their deletion is unconfirmed, so run the same command again"
        } else {
            "the source may have deleted them since an earlier copy, and --delete removes them"
        };
        let keys = count_text(counts.extra, "key");
        Ok(extra.first().map(|first| {
            format!("the destination has {keys} that the source does not (first: {first}); {advice}")
        }))
    }

    fn approve_deletion(&self, extra: &ExtraKeys, counts: &Counts) -> Result<(), Diagnostic> {
        let keys = count_text(extra.deletable(), "key");
        if counts.copied + counts.skipped + counts.differing == 0 {
            return Err(usage(
                format!("--delete would remove all data of the destination, {keys}; nothing was deleted"),
                "the source has no key at all, so it may have restarted without its data",
                "check --from and --to; to only delete keys, use 'kvnode del --prefix'",
            ));
        } else if self.yes || !has_terminal() {
            return Ok(());
        }
        let (ring, first) = (self.to.join(","), extra.first().unwrap_or_default());
        confirm(&format!("This deletes {keys} that only the ring at {ring} has, such as {first}.")).map_err(
            |refused| Diagnostic {
                message: "the keys were copied, but the deletion was not confirmed".to_owned(),
                ..refused
            },
        )
    }

    /// Whether the source is etcd. Fails if some flags are for the other kind of source.
    fn is_from_etcd(&self) -> Result<bool, Diagnostic> {
        let is_etcd = |endpoint: &String| endpoint.starts_with(etcd::SCHEME);
        let (cause, fix) = match self.from.iter().any(is_etcd) {
            true if !self.from.iter().all(is_etcd) => {
                ("only some addresses start with etcd://", "write it before each address")
            }
            true if self.from_token.is_some() || self.from_token_file.is_some() => {
                ("--from-token is for a ring", "log in to etcd with --from-user and --from-password-file")
            }
            true if self.delete => ("--delete is for a ring", "from etcd, --overwrite also deletes keys"),
            false if self.etcd != EtcdFlags::default() => (
                "--follow and the other flags under 'From etcd' in the help need etcd as the source",
                "write --from etcd://HOST:PORT, or remove those flags",
            ),
            is_from_etcd => return Ok(is_from_etcd),
        };
        Err(usage("the flags do not fit the source", cause, fix))
    }
}

/// The destination's keys with a TTL. They are written again even if their value is equal, because the source
/// may have dropped the TTL since an earlier run. Empty if the listing fails, which the final comparison
/// reports.
async fn expiring_keys(to: &Client, target: &ClientOptions) -> BTreeSet<String> {
    let listing = Lister::new(to, target, "").all_without_retries().await.unwrap_or_default();
    let expiring = listing.keys.into_iter().filter(|(_, held)| matches!(held.expiry, Expiry::At(_)));
    expiring.map(|(key, _)| key).collect()
}

/// Returns notes about what was not copied. Users are never copied, because that would open the destination
/// to the source's tokens.
async fn copy_indexes(from: &Client, to: &Client) -> Vec<String> {
    let indexes = match from.indexes().await.map_err(diagnose) {
        Ok(indexes) => left_behind::add_indexes(to, &indexes).await,
        Err(e) => Some(format!("left out any indexes, because the source does not list them: {}", e.cause)),
    };
    let users = "left out the source's users and roles; to move them, run 'kvnode backup FILE' there and \
                 'kvnode restore FILE --only-users' at the destination";
    indexes.into_iter().chain(left_behind::has_users(from).await.then(|| users.to_owned())).collect()
}

fn interrupted(why: Diagnostic, counts: &Counts) -> Diagnostic {
    let fix = format!("{}; then run the same command again to resume", why.fix);
    let message = format!("the copy was interrupted: {}", why.message);
    Diagnostic { fix, message, ..why }.with("copied", counts.copied).with("skipped", counts.skipped)
}

fn result(
    counts: &Counts,
    rings: (String, String),
    took: Duration,
    has_converged: bool,
    mut warnings: Vec<String>,
) -> Output {
    let Counts { copied, skipped, changed, removed, differing, bytes, collections, leases, .. } = *counts;
    if let Some(first) = &counts.first_differing {
        warnings.push(format!(
            "{} had a different value at the destination, which was kept (first: {first}); --overwrite copies the source's value",
            count_text(differing, "key")
        ));
    }
    if !has_converged {
        warnings.push(
            "the source is still being written: stop its clients and run the same command again with \
             --overwrite to catch up"
                .to_owned(),
        );
    }
    let mut plain = format!(
        "copied {}, skipped {skipped} that had the same value, {changed} changed meanwhile",
        count_text(copied, "key")
    );
    if counts.deleted > 0 {
        plain.push_str(&format!(", deleted {} that only the destination had", counts.deleted));
    }
    if collections > 0 {
        plain.push_str(&format!("; collections: {collections}, leases: {leases}"));
    }
    let json = json!({
        "from": rings.0, "to": rings.1, "copied": copied, "skipped": skipped, "changed": changed,
        "removed": removed, "differing": differing, "extra": counts.extra, "deleted": counts.deleted, "bytes": bytes, "seconds": took.as_secs_f64(),
        "settled": has_converged, "collections": collections, "leases": leases, "warnings": warnings,
    });
    let table = rows_of(&["WHAT", "KEYS"], &json, &["copied", "skipped", "changed", "removed", "differing"]);
    let output = Output::new(plain, json, table).with_findings(warnings);
    Output { has_changed: copied + removed + counts.deleted + leases > 0, ..output }
}

/// Copies the keys to the destination, with several batches in flight.
async fn copy_all(
    copier: &KeyCopier,
    work: Vec<KeyTask>,
    ledger: &mut KeyLedger,
    progress: &ProgressBar,
    is_first: bool,
) -> Result<(), Diagnostic> {
    progress.tick();
    let mut running = JoinSet::new();
    let mut waiting = batches(work).into_iter();
    loop {
        while running.len() < BATCHES_IN_FLIGHT_MAX
            && let Some(batch) = waiting.next()
        {
            let copier = copier.clone();
            running.spawn(async move { copier.copy_batch(batch).await });
        }
        let Some(done) = running.join_next().await else { return Ok(()) };
        let ended = |e: tokio::task::JoinError| {
            Diagnostic::new(errors::INTERNAL, "a copy task failed", e.to_string(), "run the command again")
        };
        let done = done.map_err(ended)??;
        progress.inc(u64::try_from(done.len()).unwrap_or(u64::MAX));
        for (work, outcome) in done {
            ledger.record(work, is_first, outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bulk::listing::ListedKey;

    fn listing(keys: &[(&str, u64)]) -> Listing {
        let held = |(k, version): &(&str, u64)| {
            ((*k).to_owned(), ListedKey { version: *version, bytes: 10, expiry: Expiry::Never })
        };
        Listing { keys: keys.iter().map(held).collect() }
    }

    /// Simulates a pass with the given outcome for each key, and returns the keys it handled.
    fn run_pass(
        ledger: &mut KeyLedger,
        keys: &[(&str, u64)],
        is_first: bool,
        outcome: fn(&KeyTask) -> KeyOutcome,
    ) -> Vec<String> {
        let work = plan_pass(ledger, &listing(keys));
        let keys = work.iter().map(|w| w.key.clone()).collect();
        for w in work {
            let outcome = outcome(&w);
            ledger.record(w, is_first, outcome);
        }
        keys
    }

    fn copied(w: &KeyTask) -> KeyOutcome {
        KeyOutcome::Copied { source: w.listed_version, destination: 70, bytes: 10 }
    }

    fn counts(t: &KeyLedger) -> [usize; 5] {
        [t.copied.len(), t.skipped.len(), t.changed.len(), t.removed, t.differing.len()]
    }

    #[test]
    fn changed_keys_are_copied_again_and_counted_once() {
        let mut t = KeyLedger::default();
        let first = [("a", 3), ("b", 4), ("c", 5), ("d", 6)];
        let outcome = |w: &KeyTask| match w.key.as_str() {
            "a" => copied(w),
            "b" => KeyOutcome::AlreadyPresent { source: 4, destination: 71 },
            "c" => KeyOutcome::Differs { source: 5 },
            _ => KeyOutcome::Gone,
        };
        assert_eq!(run_pass(&mut t, &first, true, outcome), ["a", "b", "c", "d"]);
        assert_eq!(counts(&t), [1, 1, 0, 0, 1]);
        assert!(run_pass(&mut t, &first, false, copied).is_empty());
        // A single lagging replica causes no work.
        assert!(run_pass(&mut t, &[("a", 2), ("b", 4), ("c", 5)], false, copied).is_empty());
        let outcome = |w: &KeyTask| if w.listed_version == 0 { KeyOutcome::Gone } else { copied(w) };
        assert_eq!(
            run_pass(&mut t, &[("a", 9), ("c", 5), ("d", 6), ("e", 1)], false, outcome),
            ["a", "e", "b"]
        );
        assert_eq!(counts(&t), [2, 0, 3, 1, 1]);
        assert!(run_pass(&mut t, &[("a", 9), ("b", 4), ("c", 5), ("e", 1)], false, outcome).is_empty());
    }

    #[test]
    fn batches_are_bounded_in_keys_and_bytes() {
        let work = |bytes| KeyTask {
            key: "k".into(),
            listed_version: 1,
            bytes,
            expiry: Expiry::Never,
            handled_version: 0,
            destination_version: None,
        };
        let sizes = |w: Vec<KeyTask>| batches(w).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes((0..250).map(|_| work(1)).collect()), [100, 100, 50]);
        assert_eq!(sizes(vec![work(5 << 20), work(1), work(BATCH_BYTES_MAX), work(2)]), [1, 2, 1]);
    }
}
