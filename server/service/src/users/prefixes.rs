//! Takes a stored ring to feature level 7, from which a granted prefix covers only plain keys. Under the
//! *earlier rule*, it also covers the collections whose names have it. The *conversion* gives each user and
//! role an explicit grant for those collections.
//!
//! The level wait leaves the ring at level 6, where every release applies the earlier rule. So the level
//! itself records that the conversion is pending, on every disk and also for the nodes of the previous
//! release.
//!
//! Invariants:
//! 1. The level is raised only after the users and roles have a grant for each collection that their prefixes
//!    cover. The conversion is safe to repeat, so any node continues it after a crash.
//! 2. A running node applies the new rule only after it has those grants, so no call is refused in between.
//!
//! Source: `docs/design/compatibility.md`, "Lower levels".

use super::change::ATTEMPTS_MAX;
use super::{JOIN_POLL_INTERVAL, UserChanges, UserRecords};
use crate::Api;
use auth::Caller;
use auth::grant::Grant;
use auth::name_prefixes::{self, PrefixRule};
use auth::ring_users::{Record, RingUser, Role};
use auth::users_file::UserEntry;
use core::time::Duration;
use errors::Diagnostic;
use errors::text::shell_word;
use messages::api::Phase;
use messages::compat::{Capability, Level};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use runtime::offload;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Instant, sleep};

/// How often a node looks whether the level or its users file has changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause between two attempts, each of which asks every member.
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(1);
/// The most commands that an error suggests.
const COMMANDS_MAX: usize = 20;

/// Keeps the rule in step with the ring's feature level, and raises that level if it has the earlier rule. It
/// returns once the new rule applies, or the node has stopped.
pub(super) async fn follow_rule(api: &Api) {
    let access = &api.info.access;
    access.set_prefix_rule(PrefixRule::Unknown);
    let mut had_earlier_rule = false;
    let mut attempts = Attempts::default();
    while let Ok(status) = api.node_status().await {
        if status.phase != Phase::Member {
            sleep(JOIN_POLL_INTERVAL).await;
            continue;
        }
        if status.durability.feature_level.includes(Level::L7) {
            // Invariant 2: a node that has applied the earlier rule first waits for the converted users.
            if !had_earlier_rule || api.sync_users(&[]).await.is_ok() {
                return access.set_prefix_rule(PrefixRule::OnlyKeys);
            }
        } else {
            had_earlier_rule = true;
            access.set_prefix_rule(PrefixRule::KeysAndCollections);
            if attempts.raise_if_due(api).await {
                continue;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// This node's attempts to convert the grants and raise the level.
#[derive(Default)]
struct Attempts {
    /// The users file at the last attempt, and when the next one is due unless that file changes.
    last: Option<(BTreeMap<String, UserEntry>, Instant)>,
    pause: Duration,
    /// The cause that was logged last.
    reported: String,
}

impl Attempts {
    /// Makes an attempt that is no dry run, unless the pause after the last one still lasts. Returns whether
    /// the ring is now at level 7.
    async fn raise_if_due(&mut self, api: &Api) -> bool {
        let file = api.info.access.file_users();
        if self.last.as_ref().is_some_and(|(last, due)| *last == file && Instant::now() < *due) {
            return false;
        }
        match api.raise_feature_level(Level::L7, false).await {
            Ok(Reply::Upgrade(report)) if report.level.includes(Level::L7) => return true,
            Err(error) if error.diagnostic().cause != self.reported => {
                let Diagnostic { cause, fix, .. } = error.diagnostic();
                tracing::warn!(
                    cause,
                    fix,
                    "granted prefixes still cover the collections whose names have them"
                );
                self.reported.clone_from(cause);
            }
            Ok(_) | Err(_) => {}
        }
        self.pause = (2 * self.pause).clamp(POLL_INTERVAL, RETRY_PAUSE_MAX);
        self.last = Some((file, Instant::now() + self.pause));
        false
    }
}

/// The converted users and roles, and each grant that they gain, with the kind and the name of its holder.
fn convert_all(
    records: &UserRecords,
    existing: &BTreeSet<String>,
) -> (UserChanges, Vec<(&'static str, String, Grant)>) {
    let (mut changes, mut gained) = (UserChanges::default(), Vec::new());
    for (name, mut user) in records.users() {
        let added = name_prefixes::convert(&mut user.entry, existing);
        if !added.is_empty() {
            changes.users.insert(name.to_owned(), Some(user));
        }
        gained.extend(added.into_iter().map(|grant| (RingUser::NOUN, name.to_owned(), grant)));
    }
    for name in records.names::<Role>() {
        let Some(mut role) = records.get::<Role>(name) else { continue };
        let added = name_prefixes::convert(&mut role.permissions, existing);
        if !added.is_empty() {
            changes.roles.insert(name.to_owned(), Some(role));
        }
        gained.extend(added.into_iter().map(|grant| (Role::NOUN, name.to_owned(), grant)));
    }
    (changes, gained)
}

fn blocked(cause: &str, fix: impl Into<String>) -> ApiError {
    Diagnostic::new(errors::UPGRADE_BLOCKED, "the upgrade was not finished", cause, fix).into()
}

impl Api {
    /// Asks the core to raise the feature level, after converting the users and roles if the new level
    /// changes the rule.
    pub(crate) async fn raise_feature_level(
        &self,
        level: Level,
        is_dry_run: bool,
    ) -> Result<Reply, ApiError> {
        let _turn = self.administration.users.raising.lock().await;
        let raise = Request::FinishUpgrade { level, is_dry_run };
        // The preparations run as the node itself, but only for a caller who may raise the level. Any other
        // caller is refused by the last call.
        let node = self.on_behalf_of(Caller::default());
        let status = node.node_status().await?;
        if level.has(Capability::NoBuiltInToken) && self.handle.caller().may_submit(&raise) {
            node.check_nodes_token().await?;
        }
        let may_have_users = status.phase == Phase::Member && !status.availability.awaits_restore;
        if may_have_users
            && !is_dry_run
            && !status.durability.feature_level.includes(Level::L7)
            && self.handle.caller().may_submit(&raise)
        {
            // A dry run comes first, so that nothing is converted for an upgrade that cannot finish.
            let reply = node.call_core(Request::FinishUpgrade { level, is_dry_run: true }).await?;
            let Reply::Upgrade(report) = &reply else { return Ok(reply) };
            // Some members lack the level or have not answered. The request ends here: asked again, the core
            // might find no obstacle, and raise the level without the conversion.
            if !report.old.is_empty() || !report.silent.is_empty() {
                return Ok(reply);
            }
            // Another node may have converted them meanwhile. A collection that is newer than that gets no
            // grant.
            if !report.level.includes(Level::L7) {
                node.convert_prefixes().await?;
            }
        }
        self.call_core(raise).await
    }

    /// Runs the conversion, and repeats it if another change of the users came first (`store_changes`).
    pub(crate) async fn convert_prefixes(&self) -> Result<(), ApiError> {
        let _turn = self.administration.users.changing.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let records = self.user_records().await?;
            if records.names::<RingUser>().chain(records.names::<Role>()).next().is_none()
                && !self.info.access.file_users().values().any(name_prefixes::has_any)
            {
                return Ok(());
            }
            let existing = self.collection_names().await?;
            self.check_users_file(&existing)?;
            let (read, bytes) = (records.clone(), records.0.bytes());
            let (changes, gained) =
                offload::convert_if_large(self.account(), bytes, move || convert_all(&read, &existing)).await;
            if gained.is_empty() || self.store_changes(&records, changes).await? {
                for (kind, name, grant) in gained {
                    tracing::info!(kind, name, %grant, "granted a collection that a prefix has covered");
                }
                return Ok(());
            }
        }
        Err(crate::error::failure(&Failure::Busy, ""))
    }

    async fn collection_names(&self) -> Result<BTreeSet<String>, ApiError> {
        if let Reply::Collections(listing) = self.call_core(Request::ListCollections).await?
            && listing.is_complete
        {
            let names = listing.collections.iter().map(|collection| collection.name.as_bytes());
            Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
        } else {
            Err(blocked(
                "not all collections could be listed, which is needed to convert the users' permissions",
                "wait until 'kvnode status' reports no problem",
            ))
        }
    }

    /// Fails if the users file needs the conversion too. A node cannot edit that file, which the operator
    /// copies to all nodes, so the error has the commands for it.
    fn check_users_file(&self, existing: &BTreeSet<String>) -> Result<(), ApiError> {
        let mut commands = Vec::new();
        for (name, mut entry) in self.info.access.file_users() {
            let command =
                |grant: &Grant| format!("kvnode user --users FILE grant {grant} -- {}", shell_word(&name));
            commands.extend(name_prefixes::convert(&mut entry, existing).iter().map(command));
        }
        if commands.is_empty() {
            return Ok(());
        }
        commands.truncate(COMMANDS_MAX);
        Err(blocked(
            "users of the users file have collections through a prefix, which covers only plain keys after the upgrade",
            format!(
                "grant those collections, and copy the file to every node, first to those of the previous release: {}",
                commands.join("; ")
            ),
        ))
    }
}
