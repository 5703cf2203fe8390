//! Publishes the instances that were registered over HTTP in the collection `services`, for programs that
//! read or watch it.
//!
//! Invariants:
//! 1. An instance with an IP address has a *copy* there while it is not critical. The copies are computed
//!    from the current state, so a lost or late write is corrected.
//! 2. A key that is no copy is never changed.

use crate::registrar::assignment::Assignment;
use crate::registrar::plan::{compare, delete_op, put_op};
use formats::discovery::instance::Origin;
use formats::discovery::records::{Id, Status};
use formats::discovery::{COLLECTION, DETAILS_BYTES_MAX, Details, key_of};
use service::collections::{CollectionError, Collections};
use service::discovery::View;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use store::collection::{Op, Relation, Txn};
use store::{CollectionEdit, Key, LeaseId};

/// The most keys of one transaction. Each value has at most [`DETAILS_BYTES_MAX`].
const TXN_KEYS_MAX: usize = 64;
/// The most deletions, and the most puts, of one `Corrections`. The rest is found in a later round.
const ROUND_KEYS_MAX: usize = 1024;

/// The conditional writes that bring the copies up to date. Deletions go first and in transactions of their
/// own, because a node whose memory is full may accept nothing else.
#[derive(Default)]
pub(crate) struct Corrections {
    deletions: Vec<Op>,
    puts: Vec<Op>,
}

fn if_unchanged(key: &str, mod_revision: u64, op: impl FnOnce(Key) -> Op) -> Op {
    let key = Key::new(key.as_bytes());
    let compares = vec![compare(key.clone(), Relation::Equal, mod_revision)];
    Op::Txn(Box::new(Txn { compares, ..Txn::unconditional(op(key)) }))
}

impl Corrections {
    /// What this node has to write. The nodes that run checks divide the services between them
    /// (`assignment`).
    pub(crate) fn of(view: &View, assignment: &Assignment<'_>) -> Corrections {
        // A key is `NAME/ADDRESS`, so a name with a slash cannot be published.
        let is_own = |name: &str| !name.contains('/') && assignment.owns(&Id::new(name, ""));
        let mut wanted = BTreeMap::new();
        for name in view.registry.names().filter(|name| is_own(name)) {
            for instance in view.registry.instances_of(name) {
                if let (Origin::Http, Ok(ip), Status::Passing | Status::Warning) =
                    (instance.origin, instance.host(), instance.status())
                {
                    wanted
                        .entry(key_of(name, SocketAddr::new(ip, instance.service().port)))
                        .or_insert(instance.service());
                }
            }
        }
        let mut corrections = Corrections::default();
        let obsolete =
            view.entries.copies().filter(|copy| !wanted.contains_key(&copy.key) && is_own(&copy.service));
        corrections.deletions.extend(
            obsolete
                .take(ROUND_KEYS_MAX)
                .map(|copy| if_unchanged(&copy.key, copy.stored.mod_revision, delete_op)),
        );
        for (key, service) in wanted {
            let old = view.entries.entry(&key).map(|entry| &entry.stored);
            // A key stays as it is if it is no copy (invariant 2), or a copy that is up to date.
            let is_right =
                |old: &Details| !old.is_copy || old.tags == service.tags && old.meta == service.meta;
            if old.is_some_and(|old| is_right(&old.record)) || corrections.puts.len() == ROUND_KEYS_MAX {
                continue;
            }
            let value = Details {
                check: String::new(),
                tags: service.tags.clone(),
                meta: service.meta.clone(),
                is_copy: true,
            }
            .to_value();
            // A larger value would not be recognized as a copy.
            if value.as_bytes().len() <= DETAILS_BYTES_MAX {
                let mod_revision = old.map_or(0, |old| old.mod_revision);
                corrections
                    .puts
                    .push(if_unchanged(&key, mod_revision, |key| put_op(key, value, LeaseId::NONE)));
            }
        }
        corrections
    }

    pub(crate) async fn write(self, collections: &Collections) -> Result<(), CollectionError> {
        for ops in self.deletions.chunks(TXN_KEYS_MAX).chain(self.puts.chunks(TXN_KEYS_MAX)) {
            let txn = Txn { success: ops.to_vec(), ..Txn::default() };
            collections.edit(&Key::new(COLLECTION.as_bytes()), CollectionEdit::Txn(txn)).await?;
        }
        Ok(())
    }
}
