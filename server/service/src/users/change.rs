//! Changes of the ring's users and roles.
//!
//! They are records of the ring's own collection. Every change also rewrites the record `GUARD_KEY`, on the
//! condition that no other change has done so since it read the users. Changes are thereby serial, and keep
//! these invariants:
//! 1. A credential belongs to one user.
//! 2. The roles of a user exist.
//! 3. No change is stored after the one that takes the permission from its author, however long it has
//!    waited.
//! 4. No record has a form that some member's release cannot decode.

use super::not_found;
use crate::Api;
use crate::ring_collection::{RecordWrite, RingCollection, RingRecord, RingRecords};
use auth::ring_users::{ROOT, Record, RingUser, Role, check_collection_prefixes};
use auth::users_file::is_hash;
use errors::{Diagnostic, key_text};
use messages::Failure;
use proto::error::ApiError;
use proto::v1;
use runtime::offload;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Key;

const GUARD_KEY: &[u8] = b"auth-guard";
/// How often a change starts again because one at another node came first.
pub(super) const ATTEMPTS_MAX: usize = 32;

/// The ring's users and roles at one revision.
#[derive(Clone, Debug)]
pub struct UserRecords(pub(super) Arc<RingRecords>);

impl UserRecords {
    /// Looks up a user or a role.
    pub fn get<R: Record>(&self, name: &str) -> Option<R> {
        R::decode(self.0.get(R::key(name).as_bytes())?.bytes())
    }

    /// The names of all users or roles, in order.
    pub fn names<R: Record>(&self) -> impl Iterator<Item = &str> {
        self.stored::<R>().map(|(name, _)| name)
    }

    /// Whether a role can be granted.
    pub fn has_role(&self, name: &str) -> bool {
        name == ROOT || self.revision_of::<Role>(name) > 0
    }

    pub(super) fn stored<R: Record>(&self) -> impl Iterator<Item = (&str, &RingRecord)> {
        self.0
            .with_prefix(R::PREFIX.as_bytes())
            .filter_map(|(key, record)| Some((R::name_in(key.as_bytes())?, record)))
    }

    /// 0 if there is no such record.
    pub(super) fn revision_of<R: Record>(&self, name: &str) -> u64 {
        self.0.get(R::key(name).as_bytes()).map_or(0, |record| record.revision)
    }

    pub(super) fn users(&self) -> impl Iterator<Item = (&str, RingUser)> {
        self.stored::<RingUser>().filter_map(|(name, record)| Some((name, RingUser::decode(record.bytes())?)))
    }
}

/// New users and roles by name. `None` removes one.
#[derive(Clone, Debug, Default)]
pub struct UserChanges {
    /// The users.
    pub users: BTreeMap<String, Option<RingUser>>,
    /// The roles. One that is removed is also taken from its users.
    pub roles: BTreeMap<String, Option<Role>>,
}

fn invalid<R: Record>(name: &str, cause: String) -> Diagnostic {
    let message = format!("the {} \"{}\" is not valid; nothing was changed", R::NOUN, key_text(name));
    Diagnostic::new(
        errors::REQUEST_MALFORMED,
        message,
        cause,
        "correct it; docs/guide/security.md describes users and roles",
    )
}

fn write<R: Record>(
    records: &UserRecords,
    name: &str,
    record: Option<&R>,
) -> Result<RecordWrite, Diagnostic> {
    if record.is_none() && records.revision_of::<R>(name) == 0 {
        return Err(not_found::<R>(name));
    }
    let bytes =
        record.map(|record| record.encode(name)).transpose().map_err(|cause| invalid::<R>(name, cause))?;
    Ok(RecordWrite { key: Key::new(R::key(name).as_bytes()), bytes })
}

impl UserChanges {
    fn written_users(&self) -> impl Iterator<Item = (&String, &RingUser)> {
        self.users.iter().filter_map(|(name, user)| Some((name, user.as_ref()?)))
    }

    fn has_collection_prefixes(&self) -> bool {
        let of_roles = self.roles.values().flatten().map(|role| &role.permissions);
        let mut entries = self.written_users().map(|(_, user)| &user.entry).chain(of_roles);
        entries.any(|entry| !entry.collection_prefixes.is_empty())
    }

    fn take_removed_roles_from_users(&mut self, records: &UserRecords) {
        let is_removed = |role: &String| self.roles.get(role).is_some_and(Option::is_none);
        if !self.roles.keys().any(is_removed) {
            return;
        }
        for (name, user) in records.users().filter(|(_, user)| user.roles.iter().any(is_removed)) {
            self.users.entry(name.to_owned()).or_insert(Some(user));
        }
        self.users.values_mut().flatten().for_each(|user| user.roles.retain(|role| !is_removed(role)));
    }

    fn check_roles(&self, records: &UserRecords) -> Result<(), Diagnostic> {
        let mut granted = self.written_users().flat_map(|(_, user)| &user.roles);
        let missing = granted.find(|role| !self.roles.contains_key(*role) && !records.has_role(role));
        missing.map_or(Ok(()), |role| Err(not_found::<Role>(role)))
    }

    fn check_credentials(&self, records: &UserRecords) -> Result<(), Diagnostic> {
        let shared = |name: &str, other: &str, credential: &str| {
            let what = if is_hash(credential) {
                "one of its tokens".to_owned()
            } else {
                format!("the certificate name \"{}\"", key_text(credential))
            };
            invalid::<RingUser>(name, format!("{what} already belongs to the user \"{}\"", key_text(other)))
        };
        let (mut owners, mut has_new) = (BTreeMap::new(), false);
        for (name, user) in self.written_users() {
            let former = records.get::<RingUser>(name).unwrap_or_default();
            let known: BTreeSet<_> = former.credentials().collect();
            for credential in user.credentials() {
                has_new = has_new || !known.contains(credential);
                if let Some(other) = owners.insert(credential, name) {
                    return Err(shared(name, other, credential));
                }
            }
        }
        // Only a new credential can collide with a stored user's, so the others are decoded only then.
        for (other, user) in has_new.then(|| records.users()).into_iter().flatten() {
            let taken = user.credentials().find_map(|credential| owners.get_key_value(credential));
            if let Some((credential, name)) = taken.filter(|_| !self.users.contains_key(other)) {
                return Err(shared(name, other, credential));
            }
        }
        Ok(())
    }

    fn into_writes(mut self, records: &UserRecords) -> Result<Vec<RecordWrite>, Diagnostic> {
        self.take_removed_roles_from_users(records);
        self.check_roles(records)?;
        self.check_credentials(records)?;
        let users = self.users.iter().map(|(name, user)| write(records, name, user.as_ref()));
        let roles = self.roles.iter().map(|(name, role)| write(records, name, role.as_ref()));
        users
            .chain(roles)
            .chain([Ok(RecordWrite { key: Key::new(GUARD_KEY), bytes: Some(Vec::new()) })])
            .collect()
    }
}

impl Api {
    /// Atomically makes the changes that `edit` derives from the current users, and waits a bounded time
    /// until all members have them. `what` names the action for the log.
    pub async fn change_users<E: From<ApiError>>(
        &self,
        what: &'static str,
        edit: impl Fn(&UserRecords) -> Result<UserChanges, E>,
    ) -> Result<v1::ApplyUsersResponse, E> {
        self.authorize_user_management(what).map_err(ApiError::from)?;
        // Two changes at once at this node would only make one of them start again.
        let turn = self.administration.users.changing.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let records = self.user_records().await?;
            // The caller's permission is checked again, against the users that were just read (invariant 3).
            self.apply_copy_of_users().await;
            if !self.may_manage_users() {
                self.authorize_user_management(what).map_err(ApiError::from)?;
            }
            // A standby or a demoted ring refuses changes of its users.
            records.0.check_not_following()?;
            let changes = edit(&records)?;
            let names: Vec<String> = changes.users.keys().cloned().collect();
            if self.store_changes(&records, changes).await? {
                drop(turn);
                return Ok(self.confirm_users(names).await);
            }
        }
        Err(crate::error::failure(&Failure::Busy, "").into())
    }

    /// Returns false if another change came first.
    pub(super) async fn store_changes(
        &self,
        records: &UserRecords,
        changes: UserChanges,
    ) -> Result<bool, ApiError> {
        // Older releases cannot decode a permission for a prefix of collections (invariant 4).
        if changes.has_collection_prefixes() {
            let status = self.on_behalf_of(auth::Caller::default()).node_status().await?;
            check_collection_prefixes(status.durability.feature_level)?;
        }
        let (read, bytes) =
            (records.clone(), records.0.bytes() + size_of::<RingUser>() * changes.users.len());
        let writes =
            offload::convert_if_large(self.account(), bytes, move || changes.into_writes(&read)).await?;
        Ok(RingCollection::write_if_unchanged(&self.collections, &records.0, &[Key::new(GUARD_KEY)], writes)
            .await?
            .is_some())
    }
}
