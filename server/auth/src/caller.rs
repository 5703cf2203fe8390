//! Authorization: permissions are checked at the edge, before a request reaches the core.
//!
//! The methods named `authorize` return an error and write a refusal to the audit log. Those named `may` only
//! answer. A user's permissions are *entries*: its own, and one for each of its roles. `User::entry` returns
//! them all, or `None` once the credential is revoked. A permission is *listed* if an entry names it, and
//! *granted* if it also passes the special rules for the registry.
//!
//! `Read` and `Write` are permissions for plain keys, and with an empty prefix for all of them. `ReadIn` and
//! `WriteIn` are for keys *inside* a collection. There, `Scope::All` needs a permission for all its keys, and
//! `Scope::Any`, for an action that names no key, needs one for any part.
//!
//! Invariants:
//! 1. A caller without access to a key learns nothing about it: the error depends only on the request.
//! 2. Write permission implies read permission, because a failed condition reveals the current value.
//! 3. A range or a transaction is allowed or refused as a whole. Both branches of a transaction count, and
//!    its comparisons are reads.
//! 4. Only the node itself has any permission in the ring's own collection.
//! 5. From feature level 7 on, a prefix that was granted without a collection covers no collection, unless it
//!    is empty.

use super::access::Access;
use super::audit::{AuditSource, Entry, Outcome};
use super::denial;
use super::effective::EffectivePermissions;
use super::name_prefixes::PrefixRule;
use super::permission::Permission;
use super::range_permission::RangePermission;
use super::scope::Scope;
use super::users::User;
use super::users_file::{KeyPrefixes, NODES, UserEntry, hash_of};
use errors::Diagnostic;
use formats::discovery::COLLECTION;
use formats::discovery::host::{ServicePermissions, ServiceRange};
use formats::discovery::records::{CATALOG_PREFIX, Kind, REGISTRY};
use messages::Request;
use messages::api::TxRequest;
use messages::api::backup::BackupRequest;
use messages::collections::Query;
use messages::commit::PointRequest;
use messages::history::HistoryRead;
use messages::key_watch::WatchSource;
use messages::scan::{Scan, ScanSpace};
use messages::stale::StaleTarget;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::admin::AdminStep;
use store::collection::{KeyRange, Op, Txn};
use store::history;
use store::transaction::once::{CollectionPart, Guard};
use store::{CollectionEdit, Key, LeaseId};

/// The identity on whose behalf a request runs.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    principal: Principal,
    audit: Option<AuditSource>,
}

#[derive(Clone, Debug, Default)]
enum Principal {
    /// The node itself.
    #[default]
    Node,
    /// Any client of a node that requires no login.
    Unauthenticated,
    User {
        user: Arc<User>,
        token: Option<Arc<str>>,
    },
}

impl Caller {
    /// Any client of a node with authentication off.
    pub const UNAUTHENTICATED: Caller = Caller { principal: Principal::Unauthenticated, audit: None };

    /// A caller without any permission, for a request that is answered without authentication and must run
    /// nothing.
    pub fn nobody() -> Caller {
        Caller::user(&User::nobody(), None)
    }

    pub(super) fn user(user: &Arc<User>, token: Option<&str>) -> Caller {
        Caller {
            principal: Principal::User { user: Arc::clone(user), token: token.map(Arc::from) },
            audit: None,
        }
    }

    /// The same caller, whose refusals and administrative actions go to the audit log.
    #[inline]
    pub fn with_audit(self, audit: Option<AuditSource>) -> Caller {
        Caller { audit, ..self }
    }

    fn record(&self, entry: Entry<'_>, outcome: Outcome) {
        if let Some(audit) = &self.audit {
            audit.record(self.is_user().then(|| self.name()), &entry, outcome);
        }
    }

    /// Records that the caller is refused for lack of a permission, and returns the error.
    pub fn refuse(&self, permission: Permission<'_>, report: Diagnostic) -> Diagnostic {
        self.record(Entry::of_permission(permission), Outcome::Denied(report.code.code));
        report
    }

    /// Whether the caller is a user, and neither the node nor a client of a node without users.
    #[inline]
    pub fn is_user(&self) -> bool {
        matches!(self.principal, Principal::User { .. })
    }

    /// The caller's name, for logs and messages.
    pub fn name(&self) -> &str {
        match &self.principal {
            Principal::Node => "this node",
            Principal::Unauthenticated => "unauthenticated client",
            Principal::User { user, .. } => &user.name,
        }
    }

    /// A number that stands for the user at every node, if the caller is a user.
    pub fn user_id(&self) -> Option<u64> {
        let digest = self.is_user().then(|| Sha256::digest(self.name()))?;
        digest.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Whether it is the node itself, and no client.
    pub fn is_node(&self) -> bool {
        matches!(self.principal, Principal::Node)
    }

    /// The token that the caller presented, for requests to other nodes on its behalf.
    pub fn token(&self) -> Option<&str> {
        if let Principal::User { token, .. } = &self.principal { token.as_deref() } else { None }
    }

    /// The collection to which the caller's etcd requests are bound now.
    pub fn etcd_key_space(&self) -> Option<Key> {
        let Principal::User { user, .. } = &self.principal else { return None };
        user.entry().as_deref()?.etcd_key_space().map(|name| Key::new(name.as_bytes()))
    }

    /// Checks the caller's current permissions; long-lived streams must check again. The error names the
    /// missing permission. A refusal goes to the audit log, so a check that only chooses a path uses
    /// [`Caller::may`].
    pub fn authorize(&self, permission: Permission<'_>) -> Result<(), Diagnostic> {
        self.authorize_in_request(permission)?;
        if let Permission::Administer(what) = permission {
            self.record(Entry::new(what), Outcome::Allowed);
        }
        Ok(())
    }

    /// Authorizes and records a listing of plain keys that reads a node's own replicas.
    pub fn authorize_listing(&self, prefix: &[u8]) -> Result<(), Diagnostic> {
        self.authorize(Permission::Read(prefix))?;
        self.record(Entry::of_prefix("list", prefix), Outcome::Allowed);
        Ok(())
    }

    /// Like `authorize`, but records only a refusal. A request that is allowed is recorded later, with its
    /// outcome.
    fn authorize_in_request(&self, permission: Permission<'_>) -> Result<(), Diagnostic> {
        if permission.is_in_ring_collection() && !self.is_node() {
            let (right, cause) = ("use the ring's own collection", "it is internal");
            return Err(self.refuse(
                permission,
                denial::may_not(self.name(), right, cause, "manage users with 'kvnode user'"),
            ));
        }
        if let Principal::User { user, .. } = &self.principal {
            check(user, permission).map_err(|report| self.refuse(permission, report))?;
        }
        if let (Permission::Administer(what), Principal::Unauthenticated | Principal::User { .. }) =
            (permission, &self.principal)
        {
            tracing::info!(by = self.name(), what, "administrative request from a client");
        }
        Ok(())
    }

    /// Whether the caller has a permission now.
    pub fn may(&self, permission: Permission<'_>) -> bool {
        if permission.is_in_ring_collection() {
            return self.is_node();
        }
        let Principal::User { user, .. } = &self.principal else { return true };
        user.entry().as_deref().is_some_and(|entry| is_granted(entry, permission))
    }

    /// Whether the caller may read any key at all. It may then see where keys are, to route its requests and
    /// to list its keys.
    pub fn may_read_some_keys(&self) -> bool {
        let Principal::User { user, .. } = &self.principal else { return true };
        user.entry().as_deref().is_some_and(|entry| {
            entry.readable().chain(entry.readable_inside()).next().is_some()
                || entry.entries().flat_map(UserEntry::ranges).next().is_some()
        })
    }

    /// Whether the caller may write any key at all.
    pub fn may_write_some_keys(&self) -> bool {
        let Principal::User { user, .. } = &self.principal else { return true };
        let writes_inside =
            |keys: &KeyPrefixes| !keys.write.is_empty() || keys.ranges.iter().any(|range| range.write);
        let writes = |entry: &UserEntry| !entry.write.is_empty() || entry.inside_any().any(writes_inside);
        user.entry().as_deref().is_some_and(|all| all.entries().any(writes))
    }

    /// Whether the caller may ask for the collections that it can read as a whole. An export of plain keys
    /// asks for them too.
    pub fn may_read_whole_collections(&self) -> bool {
        let Principal::User { user, .. } = &self.principal else { return true };
        user.entry().as_deref().is_some_and(|entry| {
            entry.readable().next().is_some() || entry.readable_inside().any(String::is_empty)
        })
    }

    /// Whether the caller may read all keys of the collections whose names have some prefix.
    fn may_read_prefix_of_collections(&self) -> bool {
        let Principal::User { user, .. } = &self.principal else { return true };
        user.entry().as_deref().is_some_and(|all| {
            let mut inside = all.entries().flat_map(|entry| entry.collection_prefixes.values());
            inside.any(|keys| allows(keys, Access::Read, Scope::All))
        })
    }

    /// What the caller may do with services now.
    pub fn service_permissions(&self) -> ServicePermissions {
        let services = Key::new(COLLECTION.as_bytes());
        // A permission for the whole collection is expressed as the empty prefix.
        let whole = |permission| Vec::from_iter(self.may(permission).then(String::new));
        let mut read = whole(Permission::ReadIn(&services, Scope::All));
        let mut write = whole(Permission::WriteIn(&services, Scope::All));
        let (mut ranges, mut expiry_s) = (Vec::new(), None);
        if let Principal::User { user, .. } = &self.principal
            && let Some(all) = user.entry().as_deref()
        {
            expiry_s = self.token().and_then(|token| all.user.expiries.get(&hash_of(token)).copied());
            for keys in all.entries().flat_map(|entry| entry.prefixes_in(&services)) {
                read.extend_from_slice(&keys.read);
                write.extend_from_slice(&keys.write);
                let range = |RangePermission { key, until, write }| ServiceRange { key, until, write };
                ranges.extend(keys.ranges.iter().cloned().map(range));
            }
        }
        ServicePermissions {
            user: self.name().to_owned(),
            read,
            write,
            ranges,
            checks: self.may(Permission::Checks),
            expiry_s,
        }
    }

    /// A caller with only these permissions. A discovery agent, which knows no users, authorizes with it.
    pub fn with_service_permissions(permissions: &ServicePermissions) -> Caller {
        let mut entry = UserEntry { checks: permissions.checks, ..UserEntry::default() };
        let keys = entry.collections.entry(COLLECTION.to_owned()).or_default();
        (keys.read, keys.write) = (permissions.read.clone(), permissions.write.clone());
        let range = |ServiceRange { key, until, write }| RangePermission { key, until, write };
        keys.ranges = permissions.ranges.iter().cloned().map(range).collect();
        Caller::user(&User::fixed(&permissions.user, entry), None)
    }

    /// Whether statistics may show the caller the name of this key. Nodes collect each other's statistics,
    /// and filter them when they show them.
    pub fn may_see_key(&self, key: &[u8]) -> bool {
        let Principal::User { user, .. } = &self.principal else { return true };
        user.entry()
            .as_deref()
            .is_some_and(|entry| user.name == NODES || is_listed(entry, Permission::Read(key)))
    }

    /// The prefixes of the keys under `prefix` that the caller may read. They are disjoint and in order.
    pub fn readable_prefixes(&self, prefix: &str) -> Vec<String> {
        let Principal::User { user, .. } = &self.principal else { return vec![prefix.to_owned()] };
        let entry = user.entry();
        let granted = entry.as_deref().into_iter().flat_map(EffectivePermissions::readable);
        // Of two prefixes of which one starts with the other, the longer one selects the keys of both. It is
        // also the greater one, which `max` returns.
        let within =
            granted.filter(|granted| granted.starts_with(prefix) || prefix.starts_with(granted.as_str()));
        let mut prefixes: Vec<String> =
            within.map(|granted| granted.as_str().max(prefix).to_owned()).collect();
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        prefixes
    }

    /// Lets a retried transaction reserve those of its keys that the caller may write.
    pub fn reserve_keys(&self, txn: &mut TxRequest) {
        txn.reserve(|key| self.may(Permission::Write(key.as_bytes())));
    }

    /// Lets a request for a point reserve only the keys that the caller may write. The point of a large
    /// commit lasts longer, so the commit's size counts only if the caller may write.
    pub fn limit_point_request(&self, request: &mut PointRequest) {
        let PointRequest { decider, is_collection, commit_bytes, reserved_keys, reserved_prefixes, .. } =
            request;
        reserved_prefixes.retain(|prefix| {
            self.may(Permission::WriteIn(decider, Scope::Range(&KeyRange::prefix(prefix.as_bytes()))))
        });
        reserved_keys.retain(|key| self.may(Permission::WriteIn(decider, Scope::Key(key))));
        // A commit that only holds a lock of the collection can still write many plain keys.
        let is_writer = if *is_collection {
            self.may_write_some_keys()
        } else {
            self.may(Permission::Write(decider.as_bytes()))
        };
        if !is_writer {
            *commit_bytes = 0;
        }
    }

    /// Checks the plain keys of a transaction's call, and its part in a collection. Returns what
    /// [`Caller::authorize_edit`] does.
    pub fn authorize_transaction(&self, txn: &TxRequest) -> Result<Vec<LeaseId>, Diagnostic> {
        // The log comes from the client, too, and can name any key.
        let logged = txn.log.entries.iter().map(|(key, e)| (key, e.write.is_some()));
        let steps =
            txn.steps.iter().map(|s| (&s.key, s.change.is_some() || txn.reserved_keys.contains(&s.key)));
        for (key, writes) in steps.chain(logged) {
            let key = key.as_bytes();
            self.authorize(if writes { Permission::Write(key) } else { Permission::Read(key) })?;
        }
        // A conflict names changed keys of a range, so a guard needs the permission of its listing.
        let listed = txn.log.trailer.ranges.iter().map(|range| Scope::Range(&range.passed).common_prefix());
        for prefix in listed.chain(txn.listed_prefixes.iter().map(Key::as_bytes)) {
            self.authorize(Permission::Read(prefix))?;
        }
        for prefix in &txn.reserved_prefixes {
            self.authorize(Permission::Write(prefix.as_bytes()))?;
        }
        let Some(CollectionPart { name, guards, reads, edit }) = txn.collection() else {
            return Ok(Vec::new());
        };
        let guarded = guards.iter().map(|guard| match guard {
            Guard::Lock { key, .. } => Scope::Key(key),
            Guard::Lease(_) => Scope::Any,
            Guard::Range(read) => Scope::Range(&read.span),
        });
        for scope in guarded.chain(reads.iter().map(|(key, _)| Scope::Key(key))) {
            self.authorize(Permission::ReadIn(name, scope))?;
        }
        edit.as_ref().map_or(Ok(Vec::new()), |edit| self.authorize_edit(name, edit))
    }

    /// Checks that the caller may write the keys and the prefixes that it reserves.
    fn authorize_reservations(&self, point: &PointRequest) -> Result<(), Diagnostic> {
        for key in &point.reserved_keys {
            self.authorize(Permission::WriteIn(&point.decider, Scope::Key(key)))?;
        }
        for span in point.reserved_prefixes.iter().map(|prefix| KeyRange::prefix(prefix.as_bytes())) {
            self.authorize(Permission::WriteIn(&point.decider, Scope::Range(&span)))?;
        }
        Ok(())
    }

    fn authorize_scan(&self, scan: &Scan) -> Result<(), Diagnostic> {
        if let Some(messages::tx::listed::ScanRole::Listing(Some(reservation))) = &scan.role {
            self.authorize_in_request(Permission::Write(Scope::Range(&reservation.span).common_prefix()))?;
        }
        let span = Scope::Range(&scan.span);
        self.authorize_in_request(match &scan.space {
            ScanSpace::Plain | ScanSpace::Partition(_) => Permission::Read(span.common_prefix()),
            ScanSpace::Collection { name, .. } => Permission::ReadIn(name, span),
            ScanSpace::Named(keys) => {
                return keys.iter().try_for_each(|key| self.authorize(Permission::Read(key.as_bytes())));
            }
            ScanSpace::Collections => Permission::Read(&[]),
        })
    }

    /// Checks that the caller may submit this request to the core. A request does not show the keys of a
    /// lease, so one that uses a lease needs permission for the whole collection here.
    pub fn authorize_request(&self, request: &Request) -> Result<(), Diagnostic> {
        if self.is_node() {
            return Ok(());
        }
        let permission = match request {
            Request::Get { key } | Request::Inspect { key } => Permission::Read(key.as_bytes()),
            Request::Change { key, .. } => Permission::Write(key.as_bytes()),
            // For a transaction or an edit, the first check returns the leases that it uses. Without any,
            // that check is complete.
            Request::Transact(txn) => match (self.authorize_transaction(txn)?.is_empty(), txn.collection()) {
                (false, Some(part)) => Permission::WriteIn(&part.name, Scope::All),
                (true, _) | (false, None) => return Ok(()),
            },
            Request::Point(point) if !point.is_collection => Permission::Read(point.decider.as_bytes()),
            Request::Point(point) => {
                self.authorize_reservations(point)?;
                Permission::ReadIn(&point.decider, Scope::Any)
            }
            Request::Edit { collection, edit } if self.authorize_edit(collection, edit)?.is_empty() => {
                return Ok(());
            }
            Request::Edit { collection, .. } | Request::Query { collection, query: Query::Renew(_) } => {
                Permission::WriteIn(collection, Scope::All)
            }
            Request::Query { collection, query: Query::Page(range, _) } => {
                Permission::ReadIn(collection, Scope::Range(&range.span))
            }
            Request::Query { collection, query: Query::Versions(key, ..) } => {
                Permission::ReadIn(collection, Scope::Key(key))
            }
            Request::Query { collection, query: Query::Revisions(wanted, _) } => {
                Permission::ReadIn(collection, Scope::Range(&wanted.0))
            }
            Request::Query { collection, .. } => Permission::ReadIn(collection, Scope::All),
            Request::ScanKeys(scan) => return self.authorize_scan(scan),
            // A snapshot grants nothing, because each of its reads is checked.
            Request::ClientSnapshot(_) if self.may_read_prefix_of_collections() => return Ok(()),
            Request::ClientSnapshot(_) => {
                // Any readable prefix suffices. Without one, the check of the empty prefix gives the error.
                let prefix = self.readable_prefixes("").pop().unwrap_or_default();
                return self.authorize(Permission::Read(prefix.as_bytes()));
            }
            Request::WatchKeys(watch) => {
                let needed = match watch.source {
                    WatchSource::History(history::Scope::Collections, _) => Permission::ReadCollections,
                    WatchSource::History(history::Scope::Keys, _)
                    | WatchSource::Transactions(_)
                    | WatchSource::Latest => Permission::Read,
                };
                return watch
                    .prefixes
                    .iter()
                    .try_for_each(|prefix| self.authorize(needed(prefix.as_bytes())));
            }
            Request::SetClosure(_) => Permission::Administer("demote"),
            Request::SetIndexes(_) => Permission::Administer("index"),
            Request::SetHistoryRules(_) => Permission::Administer("keep-history"),
            Request::History(read) => match &**read {
                HistoryRead::Summary(_) | HistoryRead::End(_) => Permission::Administer("keep-history"),
                HistoryRead::Key(query) => Permission::Read(query.key.as_bytes()),
            },
            Request::ReadStale { target, .. } => match &**target {
                StaleTarget::Key(_) | StaleTarget::Keys(_) => Permission::Read(target.name().as_bytes()),
                StaleTarget::Scan(scan) => return self.authorize_scan(scan),
                StaleTarget::Page(collection, range, _) => {
                    Permission::ReadIn(collection, Scope::Range(&range.span))
                }
                StaleTarget::Leases(collection) | StaleTarget::LeasesAfter(collection, _) => {
                    Permission::ReadIn(collection, Scope::All)
                }
            },
            Request::Keys(query) => Permission::Read(query.prefix().as_bytes()),
            Request::Backup(step) => return self.authorize_backup(step),
            Request::Scan { .. } | Request::ListCollections | Request::LocalCollections => {
                Permission::Read(&[])
            }
            Request::Status
            | Request::Stats
            | Request::Members
            | Request::Ring
            | Request::Locate { .. }
            | Request::LookUp(_)
            | Request::ChangeLayout { is_dry_run: true, .. }
            | Request::ForceRecovery { is_dry_run: true }
            | Request::FinishUpgrade { is_dry_run: true, .. }
            | Request::Dissolve { ring: None } => Permission::Monitor,
            Request::ForceRecovery { is_dry_run: false } => Permission::Administer("salvage"),
            Request::Dissolve { ring: Some(_) } => Permission::Administer("dissolve"),
            Request::Leave | Request::Stop => Permission::Administer("leave"),
            Request::Verify { .. } | Request::KeepReplica { .. } => Permission::Administer("verify"),
            // Like a backup, the reports can contain any key.
            Request::Differences => {
                self.authorize(Permission::Read(&[]))?;
                Permission::Administer("verify")
            }
            Request::ChangeLayout { is_dry_run: false, .. } => Permission::Administer("layout"),
            Request::Remove { .. } => Permission::Administer("remove"),
            Request::FinishUpgrade { is_dry_run: false, .. } => Permission::Administer("upgrade"),
            Request::Start { .. } | Request::Seeds(_) | Request::SeedsUnresolved(_) => {
                Permission::Administer("join")
            }
        };
        self.authorize_in_request(permission)
    }

    /// Whether [`Caller::authorize_request`] would pass. It records no refusal.
    pub fn may_submit(&self, request: &Request) -> bool {
        self.clone().with_audit(None).authorize_request(request).is_ok()
    }

    /// Checks the keys that an edit names, and returns the leases that it uses. The user must also be allowed
    /// to write all keys of those leases, which is left to check. No lease is returned for a user who may
    /// write the whole collection.
    pub fn authorize_edit(
        &self,
        collection: &Key,
        edit: &CollectionEdit,
    ) -> Result<Vec<LeaseId>, Diagnostic> {
        let mut leases = Vec::new();
        let is_read_only = edit.txn().is_some_and(Txn::is_read_only);
        let needed = |scope| match is_read_only {
            true => Permission::ReadIn(collection, scope),
            false => Permission::WriteIn(collection, scope),
        };
        if self.may(needed(Scope::All)) {
            return Ok(leases);
        }
        match edit {
            CollectionEdit::Txn(txn) | CollectionEdit::LiveTxn(txn) | CollectionEdit::JointTxn(txn) => {
                self.authorize_txn(collection, txn, &mut leases)?
            }
            CollectionEdit::GrantingTxn(granting) => {
                self.authorize_txn(collection, &granting.txn, &mut leases)?;
                // These have no other keys, because the edit is refused if one of them exists.
                leases.retain(|lease| granting.leases.iter().all(|(new, _)| new != lease));
            }
            CollectionEdit::Grant { .. } | CollectionEdit::GrantForKeys { .. } => {}
            CollectionEdit::Revoke { lease } => leases.push(*lease),
            // It drops the history of all keys.
            CollectionEdit::Compact { .. } => self.authorize(needed(Scope::All))?,
        }
        self.authorize(needed(Scope::Any))?;
        leases.sort_unstable();
        leases.dedup();
        Ok(leases)
    }

    fn authorize_txn(
        &self,
        collection: &Key,
        txn: &Txn,
        leases: &mut Vec<LeaseId>,
    ) -> Result<(), Diagnostic> {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(range) => {
                    self.authorize(Permission::ReadIn(collection, Scope::Range(&range.span)))?
                }
                Op::Put(put) => {
                    self.authorize(Permission::WriteIn(collection, Scope::Key(&put.key)))
                        .map_err(|report| denial::advise_for_lock(report, collection, put))?;
                    leases.extend(put.lease.filter(|lease| *lease != LeaseId::NONE));
                }
                Op::Delete { span, .. } => {
                    self.authorize(Permission::WriteIn(collection, Scope::Range(span)))?
                }
                Op::Update(update) => {
                    self.authorize(Permission::WriteIn(collection, Scope::Key(&update.key)))?
                }
                Op::Txn(nested) => self.authorize_txn(collection, nested, leases)?,
            }
        }
        txn.compares
            .iter()
            .try_for_each(|c| self.authorize(Permission::ReadIn(collection, Scope::Range(&c.span))))
    }

    /// The prefixes of the keys that the caller may write in a collection, in order.
    pub fn writable_prefixes(&self, collection: &Key) -> Vec<Key> {
        let Principal::User { user, .. } = &self.principal else { return vec![Key::new(b"")] };
        let Some(entry) = user.entry().clone() else { return Vec::new() };
        let listed = |name: &Key| {
            let inside = entry.entries().flat_map(|entry| entry.prefixes_in(name));
            let prefixes: BTreeSet<String> = inside.flat_map(|keys| keys.write.clone()).collect();
            prefixes.into_iter().chain([String::new()])
        };
        // The registry's reports follow the permissions for `services`. All these prefixes are only
        // candidates, of which the granted ones stay.
        let reports =
            listed(&Key::new(COLLECTION.as_bytes())).map(|p| format!("{}{p}", Kind::Report.prefix()));
        let mut spans: Vec<_> =
            listed(collection).chain(reports).map(|p| KeyRange::prefix(p.as_bytes())).collect();
        spans.retain(|span| is_granted(&entry, Permission::WriteIn(collection, Scope::Range(span))));
        spans.sort_by(|a, b| a.from.cmp(&b.from));
        spans.into_iter().map(|span| span.from).collect()
    }

    /// Like [`Caller::writable_prefixes`], with the common prefix of each range that the caller may write.
    /// The caller may not write all keys under those prefixes, so they serve only to measure its usage.
    pub fn charged_prefixes(&self, collection: &Key) -> Vec<Key> {
        let mut prefixes = self.writable_prefixes(collection);
        if let Principal::User { user, .. } = &self.principal
            && let Some(entry) = user.entry().as_deref()
        {
            let inside = entry.entries().flat_map(|entry| entry.prefixes_in(collection));
            let ranges = inside.flat_map(|keys| &keys.ranges).filter(|range| range.write);
            prefixes.extend(ranges.map(|range| Key::new(Scope::Range(&range.span()).common_prefix())));
        }
        prefixes.sort();
        prefixes
    }

    /// Every step is checked, but only the first of a backup or restore is logged.
    fn authorize_backup(&self, step: &BackupRequest) -> Result<(), Diagnostic> {
        let (keys, what, is_first) = match step {
            BackupRequest::Begin | BackupRequest::BeginPartial { .. } => {
                (Permission::Read(&[]), "backup", true)
            }
            BackupRequest::BeginChainLink { .. }
            | BackupRequest::Probe { .. }
            | BackupRequest::Next { .. }
            | BackupRequest::End { .. } => (Permission::Read(&[]), "backup", false),
            BackupRequest::BeginRestore { .. } => (Permission::Write(&[]), "restore", true),
            BackupRequest::Load { .. } | BackupRequest::FinishRestore { .. } | BackupRequest::Standby(_) => {
                (Permission::Write(&[]), "restore", false)
            }
            BackupRequest::RaiseRevision { collection, .. } => {
                (Permission::WriteIn(collection, Scope::All), "raise-revision", true)
            }
            BackupRequest::BeginCollection { collection } => {
                (Permission::ReadIn(collection, Scope::All), "backup", true)
            }
            BackupRequest::Administer { collection, step } => {
                let (what, is_first) = match step {
                    AdminStep::SetQuota { .. } | AdminStep::SetKeyQuota { .. } => ("collection quota", true),
                    AdminStep::Delete => ("collection delete", true),
                    AdminStep::BeginRestore { .. } => ("restore", true),
                    AdminStep::Load { .. }
                    | AdminStep::FinishRestore { .. }
                    | AdminStep::FinishKeepingLocks { .. }
                    | AdminStep::CancelRestore { .. } => ("restore", false),
                };
                (Permission::WriteIn(collection, Scope::All), what, is_first)
            }
        };
        self.authorize(keys)?;
        let permission = Permission::Administer(what);
        // Later steps use `may`, because `authorize_in_request` logs each administrative request.
        if !is_first && self.may(permission) { Ok(()) } else { self.authorize_in_request(permission) }
    }
}

fn has_prefix(prefixes: &[String], key: &[u8]) -> bool {
    prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

fn may_read(entry: &UserEntry, key: &[u8]) -> bool {
    has_prefix(&entry.read, key) || has_prefix(&entry.write, key)
}

fn is_granted(entry: &EffectivePermissions, permission: Permission<'_>) -> bool {
    let (Permission::ReadIn(name, scope) | Permission::WriteIn(name, scope)) = permission else {
        return is_listed(entry, permission);
    };
    if name.as_bytes() != REGISTRY.as_bytes() {
        return is_listed(entry, permission);
    }
    // The permissions for `services` extend to the registry: its readers may read the catalog, and the writer
    // of an instance may write that instance's report. Any other write also needs `Checks`, because a stored
    // check can make the nodes call any address.
    let services = Key::new(COLLECTION.as_bytes());
    if let Permission::ReadIn(..) = permission {
        let is_public = scope.is_within(CATALOG_PREFIX.as_bytes())
            && is_listed(entry, Permission::ReadIn(&services, Scope::All));
        return is_public || may_report(entry, &services, scope) || is_listed(entry, permission);
    }
    may_report(entry, &services, scope)
        || is_listed(entry, permission) && is_listed(entry, Permission::Checks)
}

/// Whether a scope of the registry has only *reports*, which hold the states of an instance's checks, and
/// only those of instances that the user may register.
fn may_report(entry: &EffectivePermissions, services: &Key, scope: Scope<'_>) -> bool {
    match scope.common_prefix().strip_prefix(Kind::Report.prefix().as_bytes()) {
        Some(prefix) => {
            is_listed(entry, Permission::WriteIn(services, Scope::Range(&KeyRange::prefix(prefix))))
        }
        None => scope == Scope::Any && is_listed(entry, Permission::WriteIn(services, scope)),
    }
}

/// Whether the user or one of its roles names the permission.
fn is_listed(all: &EffectivePermissions, permission: Permission<'_>) -> bool {
    all.entries().any(|entry| is_listed_in(entry, all.prefix_rule, permission))
}

fn is_listed_in(entry: &UserEntry, rule: PrefixRule, permission: Permission<'_>) -> bool {
    // What a prefix of plain keys must match to cover a whole collection. Only the empty prefix matches the
    // empty key.
    let as_key = |name| if rule == PrefixRule::KeysAndCollections { Key::as_bytes(name) } else { &[] };
    match permission {
        Permission::Read(key) => may_read(entry, key),
        Permission::Write(key) => has_prefix(&entry.write, key),
        Permission::ReadIn(name, scope) => {
            may_read(entry, as_key(name))
                || entry.prefixes_in(name).any(|keys| allows(keys, Access::Read, scope))
        }
        Permission::WriteIn(name, scope) => {
            has_prefix(&entry.write, as_key(name))
                || entry.prefixes_in(name).any(|keys| allows(keys, Access::Write, scope))
        }
        Permission::ReadCollections(names) => {
            may_read(entry, &[]) || entry.inside_all(names).any(|keys| allows(keys, Access::Read, Scope::All))
        }
        Permission::Checks => entry.checks || entry.administer,
        Permission::Monitor => entry.monitor || entry.administer,
        Permission::Administer(_) => entry.administer,
    }
}

fn allows(keys: &KeyPrefixes, access: Access, scope: Scope<'_>) -> bool {
    let covers = |prefixes: &[String]| prefixes.iter().any(|p| scope.is_within(p.as_bytes()));
    covers(&keys.write)
        || access == Access::Read && covers(&keys.read)
        || keys.ranges.iter().any(|range| range.allows(access, scope))
}

/// Whether the permission would be granted at a lower feature level, and the node does not know the level
/// yet.
fn awaits_prefix_rule(entry: &EffectivePermissions, permission: Permission<'_>) -> bool {
    let earlier = || EffectivePermissions {
        user: Arc::clone(&entry.user),
        roles: entry.roles.clone(),
        prefix_rule: PrefixRule::KeysAndCollections,
    };
    entry.prefix_rule == PrefixRule::Unknown && is_granted(&earlier(), permission)
}

fn check(user: &User, permission: Permission<'_>) -> Result<(), Diagnostic> {
    match user.entry().as_deref() {
        Some(entry) if is_granted(entry, permission) => Ok(()),
        Some(entry) if awaits_prefix_rule(entry, permission) => Err(denial::not_decidable_yet()),
        // Only a write to the registry can be listed and not granted, for lack of `Checks`.
        Some(entry) if is_listed(entry, permission) => {
            Err(denial::denied(&user.name, entry, Permission::Checks))
        }
        Some(entry) => Err(denial::denied(&user.name, entry, permission)),
        None => Err(denial::revoked(&user.name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::Users;
    use crate::users_file::{UsersFile, hash_of};
    use messages::tx::{Step, TxLog, TxLogEntry};
    use std::collections::BTreeMap;
    use store::collection::{Compare, CompareOperand, KeyRange, PageBudget, Put, RangeQuery, Relation};
    use store::{Change, Condition, ObservedState};

    fn caller(entry: UserEntry) -> Caller {
        caller_under(PrefixRule::OnlyKeys, entry)
    }

    fn caller_under(prefix_rule: PrefixRule, entry: UserEntry) -> Caller {
        let entry = UserEntry { tokens: vec![hash_of("t")], ..entry };
        let file = UsersFile { users: BTreeMap::from([("u".to_owned(), entry)]), ..UsersFile::default() };
        let local = crate::local::LocalUsers { file: Some(file), root: None, secrets: None, prefix_rule };
        Caller::user(Users::new(&local, None, 0, &Users::default()).by_token("t").unwrap(), None)
    }

    #[test]
    fn each_request_needs_its_permission_and_the_error_names_it() {
        let u =
            caller(UserEntry { read: vec!["r/".into()], write: vec!["w/".into()], ..UserEntry::default() });
        let key = |k: &str| Key::new(k.as_bytes());
        let delete = |k: &str| Request::Change {
            key: key(k),
            change: Change::Delete { condition: Condition::Always },
        };
        for allowed in [Request::Get { key: key("r/1") }, Request::Get { key: key("w/1") }, delete("w/1")] {
            assert!(u.authorize_request(&allowed).is_ok(), "{allowed:?}");
        }
        for (refused, permission) in [
            (Request::Get { key: key("x") }, "read \"x\""),
            (delete("r/1"), "write \"r/1\""),
            (Request::Scan { from: 0, to: 9, after: None }, "read all keys"),
            (Request::Status, "watch the ring"),
            (Request::Leave, "administer the ring (leave)"),
        ] {
            let report = u.authorize_request(&refused).expect_err(permission);
            assert!(report.message.contains(permission) && report.details["right"] == permission, "{report}");
        }
        assert!(
            caller(UserEntry { administer: true, ..UserEntry::default() })
                .authorize_request(&Request::Status)
                .is_ok()
        );
    }

    #[test]
    fn a_prefix_covers_the_names_of_collections_only_under_the_earlier_rule() {
        let name = Key::new(b"jobs");
        for (rule, refusal) in [
            (PrefixRule::OnlyKeys, Some(errors::PERMISSION_DENIED)),
            (PrefixRule::Unknown, Some(errors::NODE_NOT_READY)),
            (PrefixRule::KeysAndCollections, None),
        ] {
            let code = |prefix: &str, permission| {
                let user =
                    caller_under(rule, UserEntry { write: vec![prefix.into()], ..UserEntry::default() });
                user.authorize(permission).err().map(|report| report.code)
            };
            assert_eq!(code("job", Permission::Write(b"jobs")), None);
            for inside in [Permission::ReadIn(&name, Scope::Any), Permission::WriteIn(&name, Scope::All)] {
                assert_eq!((code("job", inside), code("", inside)), (refusal, None), "{rule:?}");
                assert_eq!(code("other", inside), Some(errors::PERMISSION_DENIED));
            }
        }
    }

    #[test]
    fn a_prefix_of_collections_covers_no_other_collection_and_no_plain_key() {
        let with_names = |names: &str| {
            let keys =
                KeyPrefixes { read: vec![String::new()], write: vec!["w/".into()], ranges: Vec::new() };
            caller(UserEntry {
                collection_prefixes: [(names.to_owned(), keys)].into(),
                ..UserEntry::default()
            })
        };
        let [own, shorter, key, ring] =
            [&b"t/a"[..], b"t", b"w/1", store::key::RING_COLLECTION].map(Key::new);
        for (permission, by_prefix, by_empty_prefix) in [
            (Permission::ReadIn(&own, Scope::All), true, true),
            (Permission::WriteIn(&own, Scope::Key(&key)), true, true),
            (Permission::WriteIn(&own, Scope::All), false, false),
            (Permission::ReadIn(&shorter, Scope::Any), false, true),
            (Permission::ReadCollections(b"t/a"), true, true),
            (Permission::ReadCollections(b"t"), false, true),
            (Permission::ReadIn(&ring, Scope::Any), false, false),
            (Permission::Read(b"t/a"), false, false),
            (Permission::Write(b"w/1"), false, false),
        ] {
            let found = ["t/", ""].map(|names| with_names(names).authorize(permission).is_ok());
            assert_eq!(found, [by_prefix, by_empty_prefix], "{permission:?}");
        }
    }

    /// A user that may read `r/` and write `w/` in the collection `c`.
    fn limited_to_prefixes() -> Caller {
        let keys = KeyPrefixes { read: vec!["r/".into()], write: vec!["w/".into()], ranges: Vec::new() };
        caller(UserEntry { collections: BTreeMap::from([("c".to_owned(), keys)]), ..UserEntry::default() })
    }

    #[test]
    fn the_prefix_around_a_range_counts_towards_usage_but_is_not_writable() {
        let range = RangePermission { key: "shop-a".into(), until: Some("shop-m".into()), write: true };
        let keys = KeyPrefixes { ranges: vec![range], ..KeyPrefixes::default() };
        let u = caller(UserEntry { collections: [("c".to_owned(), keys)].into(), ..UserEntry::default() });
        assert_eq!(u.charged_prefixes(&Key::new(b"c")), [Key::new(b"shop-")]);
        assert!(u.writable_prefixes(&Key::new(b"c")).is_empty());
    }

    #[test]
    fn an_agent_allows_the_services_in_a_range() {
        let range = RangePermission { key: "a".into(), until: Some("m".into()), write: true };
        let keys = KeyPrefixes { ranges: vec![range], ..KeyPrefixes::default() };
        let u =
            caller(UserEntry { collections: [(COLLECTION.to_owned(), keys)].into(), ..UserEntry::default() });
        let at_agent = Caller::with_service_permissions(&u.service_permissions());
        let services = Key::new(COLLECTION.as_bytes());
        for (prefix, is_allowed) in [("db/", true), ("web/", false), ("", false)] {
            let span = KeyRange::prefix(prefix.as_bytes());
            assert_eq!(at_agent.may(Permission::WriteIn(&services, Scope::Range(&span))), is_allowed);
        }
    }

    fn put(key: &str, lease: i64) -> Op {
        Op::Put(Put {
            key: Key::new(key.as_bytes()),
            value: None,
            lease: Some(LeaseId(lease)),
            include_previous: true,
        })
    }

    #[test]
    fn every_part_of_a_transaction_must_be_within_a_prefix() {
        let (u, collection) = (limited_to_prefixes(), Key::new(b"c"));
        let may = |txn| u.authorize_edit(&collection, &CollectionEdit::Txn(txn)).is_ok();
        let span = |prefix: &str| KeyRange::prefix(prefix.as_bytes());
        let read = |prefix| Txn::unconditional(Op::Range(RangeQuery::of(span(prefix))));
        let delete = |prefix| Txn::unconditional(Op::Delete { span: span(prefix), include_previous: false });
        let compare = |prefix| Txn {
            compares: vec![Compare {
                span: span(prefix),
                relation: Relation::Equal,
                target: CompareOperand::Version(0),
            }],
            ..Txn::default()
        };
        let write = |key| Txn::unconditional(put(key, 0));
        let allowed =
            [read("r/"), read("w/a"), compare("r/"), delete("w/"), write("w/1")].map(|txn| (txn, true));
        let refused = [read("r"), read(""), compare("x"), delete("r/"), delete("w"), write("r/1")]
            .map(|txn| (txn, false));
        for (txn, expected) in allowed.into_iter().chain(refused) {
            let nested = Txn { failure: vec![Op::Txn(Box::new(txn.clone()))], ..write("w/2") };
            assert_eq!((may(txn.clone()), may(nested)), (expected, expected), "{txn:?}");
        }
    }

    #[test]
    fn a_prefix_in_one_collection_grants_nothing_that_may_touch_other_keys() {
        let (u, c) = (limited_to_prefixes(), || Key::new(b"c"));
        let page = |name: &str, prefix: &str| {
            let range = RangeQuery::of(KeyRange::prefix(prefix.as_bytes()));
            let (name, budget) = (Key::new(name.as_bytes()), PageBudget { keys_max: 1, bytes_max: 1 });
            let stale = Box::new(StaleTarget::Page(name.clone(), range.clone(), budget));
            [
                Request::Query { collection: name, query: Query::Page(range, budget) },
                Request::ReadStale { target: stale, staleness: Default::default() },
            ]
        };
        assert!(page("c", "r/").iter().all(|request| u.authorize_request(request).is_ok()));
        let lease = LeaseId(7);
        let queries = [
            Query::Leases,
            Query::Lease(lease),
            Query::Renew(vec![lease]),
            Query::Changes { after: 0, include_previous: false },
        ];
        let edits = [
            CollectionEdit::Revoke { lease },
            CollectionEdit::Compact { revision: 1 },
            CollectionEdit::Txn(Txn::unconditional(put("w/1", lease.0))),
        ];
        let others = [
            Request::Get { key: c() },
            Request::Get { key: Key::new(b"r/1") },
            Request::ListCollections,
            Request::Edit { collection: Key::new(b"d"), edit: CollectionEdit::Txn(Txn::default()) },
            Request::Edit { collection: Key::new(b"d"), edit: CollectionEdit::Grant { lease, ttl_s: 1 } },
        ];
        let refused = (queries.into_iter().map(|query| Request::Query { collection: c(), query }))
            .chain(edits.map(|edit| Request::Edit { collection: c(), edit }))
            .chain([page("c", ""), page("c2", "r/")].into_iter().flatten())
            .chain(others);
        for request in refused {
            assert!(u.authorize_request(&request).is_err(), "{request:?}");
        }
    }

    #[test]
    fn no_client_may_use_the_rings_own_collection() {
        let collection = || Key::new(store::key::RING_COLLECTION);
        let step = BackupRequest::Administer { collection: collection(), step: AdminStep::Delete };
        let requests = [
            Request::Query {
                collection: collection(),
                query: Query::Changes { after: 0, include_previous: false },
            },
            Request::Edit {
                collection: collection(),
                edit: CollectionEdit::Txn(Txn::unconditional(put("k", 0))),
            },
            Request::Backup(Box::new(step)),
        ];
        let all = caller(UserEntry { write: vec![String::new()], administer: true, ..UserEntry::default() });
        for request in &requests {
            assert!([&all, &Caller::UNAUTHENTICATED].iter().all(|c| c.authorize_request(request).is_err()));
            assert!(Caller::default().authorize_request(request).is_ok());
        }
    }

    #[test]
    fn a_key_that_cannot_be_typed_is_never_shortened_in_the_suggested_command() {
        let u = caller(UserEntry::default());
        for key in [&b"\0a"[..], b"\xffa", &[b'a'; 200]] {
            let fix = u.authorize(Permission::Write(key)).unwrap_err().fix;
            assert!(fix.contains("'kvnode user grant u --write PREFIX'"), "{fix}");
        }
        let before = |end: &[u8]| store::collection::RangeEnd::Before(Key::new(end));
        for (from, until, flags) in [
            (&b"a"[..], before(b"\xff"), "--read a --until END'"),
            (&b"a\0"[..], before(b"m"), "--read KEY --until m'"),
            (&b"\0"[..], store::collection::RangeEnd::Unbounded, "--read \"\"'"),
        ] {
            let (name, range) = (Key::new(b"c"), KeyRange { from: Key::new(from), until });
            let fix = u.authorize(Permission::ReadIn(&name, Scope::Range(&range))).unwrap_err().fix;
            assert!(fix.contains(flags), "{fix}");
        }
    }

    #[test]
    fn a_retry_reserves_only_the_keys_that_its_user_may_write() {
        let u =
            caller(UserEntry { read: vec!["r/".into()], write: vec!["w/".into()], ..UserEntry::default() });
        let steps = [b"r/1", b"w/1"].map(|key| Step { key: Key::new(key), change: None }).to_vec();
        let mut txn = TxRequest { steps, conflicts: 1, ..TxRequest::default() };
        u.reserve_keys(&mut txn);
        assert_eq!(txn.reserved_keys, [Key::new(b"w/1")].into());
        txn.reserve(|_| true);
        assert!(u.authorize_request(&Request::Transact(Box::new(txn))).is_err());
    }

    #[test]
    fn a_forged_transaction_log_grants_no_access() {
        let u =
            caller(UserEntry { read: vec!["r/".into()], write: vec!["w/".into()], ..UserEntry::default() });
        let request_for = |key: &str, write| {
            let entry = TxLogEntry { seen: ObservedState::Absent(0), value: None, write };
            let entries = BTreeMap::from([(Key::new(key.as_bytes()), entry)]);
            let steps = vec![Step { key: Key::new(b"w/1"), change: None }];
            let log = TxLog { entries, ..TxLog::default() };
            u.authorize_request(&Request::Transact(Box::new(TxRequest {
                log,
                steps,
                ..TxRequest::default()
            })))
        };
        assert!(request_for("r/1", None).is_ok() && request_for("w/1", Some(None)).is_ok());
        assert!(request_for("r/1", Some(None)).is_err() && request_for("x", None).is_err());
    }
}
