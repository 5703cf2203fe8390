//! The users and roles that the ring stores: how a node follows them, and the calls of `kvnode.v1.Users`.
//!
//! Invariants:
//! 1. Only a user who may administer the ring and write all keys reads or changes them, because a user who
//!    can grant a permission has it.
//! 2. A node authenticates from its own copy, which it keeps through any outage.

mod change;
mod confirm;
mod login;
mod prefixes;

pub use change::{UserChanges, UserRecords};
pub use login::LoginError;

use crate::Api;
use crate::ring_collection::RingRecords;
use auth::Permission;
use auth::peer_tokens::NO_TOKEN_FIX;
use auth::ring_users::{PREFIX, Record, RingUser, Role};
use core::time::Duration;
use errors::{Diagnostic, key_text};
use messages::api::Phase;
use messages::compat::Capability;
use proto::error::ApiError;
use proto::v1;
use runtime::offload;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Mutex;

/// How often a starting node looks whether it has joined a ring.
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a node looks whether its ring still awaits a restore.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The approximate size of a page of a listing.
const PAGE_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(crate) struct UserState {
    /// The state of the ring's own collection whose users are in force.
    applied: Arc<Mutex<Option<Arc<RingRecords>>>>,
    /// Whether the ring is known not to await a restore. Until then, a copy without users is not put in
    /// force, because a restore may still bring them.
    is_ring_open: AtomicBool,
    /// Held during a change. Two at once would only make one of them start again.
    changing: Mutex<()>,
    /// Held while the feature level is raised or examined, because the core refuses a second such request.
    raising: Mutex<()>,
    logins: login::PasswordLogins,
}

/// Keeps the node's copy of the ring's users in force until the node stops. `api` has the node's own
/// permissions.
pub async fn follow(api: Api) {
    if api.info.access.has_users() {
        tokio::join!(follow_records(&api), prefixes::follow_rule(&api));
    } else {
        // The ring may store users although this node requires no login.
        prefixes::follow_rule(&api).await;
    }
}

/// Waits until the node is a member of a ring that awaits no restore, and then applies every change of its
/// users.
async fn follow_records(api: &Api) {
    let access = &api.info.access;
    // A node that starts over must not keep the users of its previous ring.
    access.forget_ring_users();
    let ring = loop {
        match api.node_status().await {
            // Without a copy, the node tells the users of the backup to retry, instead of refusing their
            // tokens.
            Ok(status) if status.availability.awaits_restore => {
                tokio::time::sleep(RESTORE_POLL_INTERVAL).await
            }
            Ok(status) if status.phase == Phase::Member => break status.ring,
            Ok(_) => tokio::time::sleep(JOIN_POLL_INTERVAL).await,
            Err(_) => return,
        }
    };
    // After a restart, the status shows an unfinished restore only once the replicas have applied their logs.
    let may_await_restore = ring.is_some_and(dht::is_marked_for_restore);
    let confirm_open = async {
        while may_await_restore && !has_copy_of_open_ring(api).await {
            tokio::time::sleep(RESTORE_POLL_INTERVAL).await;
        }
        api.administration.users.is_ring_open.store(true, Ordering::Release);
        api.apply_copy_of_users().await;
    };
    // A copy that has users is applied without that confirmation, which needs a quorum.
    tokio::join!(confirm_open, apply_changes(api));
}

/// Whether no partition is being restored, and the node's copy of the ring's own collection is newer than any
/// restore.
async fn has_copy_of_open_ring(api: &Api) -> bool {
    // A listing reads every partition, and so fails while any of them is being restored.
    api.first_keys(1).await.is_ok() && api.ring_collection.sync().await.is_ok()
}

async fn apply_changes(api: &Api) {
    let mut changes = api.ring_collection.subscribe(PREFIX.as_bytes());
    loop {
        changes.next().await;
        api.apply_copy_of_users().await;
    }
}

/// The error for a user or a role that the ring does not have.
fn not_found<R: Record>(name: &str) -> Diagnostic {
    Diagnostic::new(
        errors::USER_NOT_FOUND,
        format!("there is no {} \"{}\"; nothing was changed", R::NOUN, key_text(name)),
        "the ring has none of this name",
        "'kvnode user list' and 'kvnode user role list' show the names, and 'kvnode user role set' adds a role",
    )
}

/// Checks that a record is at the revision that a client has read.
fn check_revision<R: Record>(records: &UserRecords, name: &str, read: u64) -> Result<(), Diagnostic> {
    let now = records.revision_of::<R>(name);
    if now == read {
        return Ok(());
    }
    let subject = format!("the {} \"{}\"", R::NOUN, key_text(name));
    let fix = "read it again, and retry with its current revision";
    Err(Diagnostic::new(
        errors::VERSION_DIFFERS,
        format!("{subject} has changed; nothing was applied"),
        format!("its revision is {now}, not {read}"),
        fix,
    ))
}

/// A page of the records after the name `after`, as messages, and whether there are more. Unless `name` is
/// empty, it selects one record.
fn page<R: Record, M>(
    records: &UserRecords,
    name: &str,
    after: &str,
    to_wire: fn(&R, &str, u64) -> M,
) -> (Vec<M>, bool) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for (found, stored) in
        records.stored::<R>().filter(|(found, _)| *found > after && (name.is_empty() || *found == name))
    {
        if bytes > PAGE_BYTES {
            return (page, true);
        }
        bytes += found.len() + stored.bytes().len();
        page.extend(R::decode(stored.bytes()).map(|record| to_wire(&record, found, stored.revision)));
    }
    (page, false)
}

impl Api {
    /// Puts the users of the node's copy of the ring's own collection in force.
    async fn apply_copy_of_users(&self) {
        let mut applied = Arc::clone(&self.administration.users.applied).lock_owned().await;
        let is_new = |copy: &Arc<RingRecords>| applied.as_ref().is_none_or(|old| !Arc::ptr_eq(old, copy));
        let is_ring_open = self.administration.users.is_ring_open.load(Ordering::Acquire);
        let Some(records) = self.ring_collection.copy().filter(is_new) else { return };
        if !is_ring_open && applied.is_none() && records.with_prefix(PREFIX.as_bytes()).next().is_none() {
            return;
        }
        let access = Arc::clone(&self.info.access);
        // On another thread, because it takes long with many users, and must not be cancelled halfway.
        offload::join(tokio::task::spawn_blocking(move || {
            let changed = records
                .changed_since(applied.as_deref().unwrap_or(&RingRecords::default()), PREFIX.as_bytes());
            if applied.is_none() || !changed.is_empty() {
                let keys = changed.iter().map(store::Key::as_bytes);
                access
                    .update_ring_users(keys.map(|key| (key, records.get(key).map(|record| record.bytes()))));
            }
            *applied = Some(records);
        }))
        .await;
    }

    /// Refuses to finish an upgrade after which this node could no longer connect to the other members.
    pub(crate) async fn check_nodes_token(&self) -> Result<(), ApiError> {
        let status = self.node_status().await?;
        let has_none = self.info.access.peer_tokens().is_some_and(|tokens| tokens.is_empty());
        let has_peers = status.members_alive + status.members_lost > 1;
        let needs_certificates = self.info.tls().is_some_and(|secure| !secure.accepts_plain());
        let depends_on_token = has_peers && !needs_certificates;
        if has_none && depends_on_token && !status.durability.feature_level.has(Capability::NoBuiltInToken) {
            let cause =
                "the users file has no token for the nodes, and the built-in one ends with the upgrade";
            let message = "the upgrade was not finished";
            return Err(Diagnostic::new(errors::UPGRADE_BLOCKED, message, cause, NO_TOKEN_FIX).into());
        }
        Ok(())
    }

    /// Like [`Api::authorize_user_management`], but without an error or a line in the log. The empty prefix
    /// stands for all keys.
    pub fn may_manage_users(&self) -> bool {
        let caller = self.handle.caller();
        caller.is_user() && caller.may(Permission::Write(&[])) && caller.may(Permission::Administer(""))
    }

    /// Checks that the caller may read and change the ring's users. `what` names the action for the log.
    pub fn authorize_user_management(&self, what: &'static str) -> Result<(), Diagnostic> {
        let caller = self.handle.caller();
        // A client is no user if the node requires no login.
        if !caller.is_user() {
            return Err(Diagnostic::new(
                errors::LOGIN_NOT_REQUIRED,
                "this node does not manage users; nothing was changed",
                "it requires no login, so anyone could add one",
                "start every node with --root-token-file FILE (KVNODE_ROOT_TOKEN_FILE), and log in with that token; to edit a \
                 users file, pass --users FILE to 'kvnode user'",
            ));
        }
        caller.authorize(Permission::Write(&[]))?;
        caller.authorize(Permission::Administer(what))
    }

    /// A linearizable read of the ring's users and roles. It checks no permissions.
    pub async fn user_records(&self) -> Result<UserRecords, ApiError> {
        Ok(UserRecords(self.ring_collection.sync().await?))
    }

    /// A page of the ring's users.
    pub async fn list_users(&self, r: &v1::ListUsersRequest) -> Result<v1::ListUsersResponse, ApiError> {
        self.authorize_user_management("list users")?;
        let (users, has_more) = page(&self.user_records().await?, &r.name, &r.after, RingUser::to_wire);
        Ok(v1::ListUsersResponse { users, has_more })
    }

    /// A page of the ring's roles.
    pub async fn list_roles(&self, r: &v1::ListRolesRequest) -> Result<v1::ListRolesResponse, ApiError> {
        self.authorize_user_management("list roles")?;
        let (roles, has_more) = page(&self.user_records().await?, &r.name, &r.after, Role::to_wire);
        Ok(v1::ListRolesResponse { roles, has_more })
    }

    /// Writes and removes users and roles that are still as the client has read them.
    pub async fn apply_users(&self, r: &v1::ApplyUsersRequest) -> Result<v1::ApplyUsersResponse, ApiError> {
        let edit = |records: &UserRecords| {
            let mut changes = UserChanges::default();
            for user in &r.put_users {
                check_revision::<RingUser>(records, &user.name, user.revision)?;
                // A client never sees the stored password. It only says whether the user keeps it.
                let former = user.has_password.then(|| records.get::<RingUser>(&user.name)).flatten();
                let password = former.and_then(|former| former.password);
                changes
                    .users
                    .insert(user.name.clone(), Some(RingUser { password, ..RingUser::from_wire(user) }));
            }
            for role in &r.put_roles {
                check_revision::<Role>(records, &role.name, role.revision)?;
                changes.roles.insert(role.name.clone(), Some(Role::from_wire(role)));
            }
            changes.users.extend(r.remove_users.iter().map(|name| (name.clone(), None)));
            changes.roles.extend(r.remove_roles.iter().map(|name| (name.clone(), None)));
            Ok(changes)
        };
        self.change_users("change users", edit).await
    }
}
