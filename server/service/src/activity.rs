//! Recent transactions, hot keys and watchers, as far as a caller may see their names.

use crate::Api;
use auth::{Caller, Permission, Scope};
use proto::v1::{Node, Watchers};
use serde_json::Value as Json;
use store::Key;
use store::collection::KeyRange;
use telemetry::recent::{ActivityReport, Name, Shown};

/// Whether the caller may read what `name` stands for. The statistics keep only the beginning of a name that
/// is long or not UTF-8 (`Shown::Prefix`), which needs a permission for everything that begins so.
fn may_see(caller: &Caller, name: Name<'_>) -> bool {
    let may_read_in = |collection: Shown<'_>, scope: Scope<'_>| {
        // Of the prefixes of plain keys, only the empty one covers collections. Any other permission is
        // checked with the collection's whole name.
        caller.may_see_key(b"")
            || matches!(collection, Shown::Whole(name) if caller.may(Permission::ReadIn(&Key::new(name.as_bytes()), scope)))
    };
    match name {
        Name::Key(key) => caller.may_see_key(key.start()),
        // A permission for any part of a collection is enough to see its name.
        Name::Collection(collection) => may_read_in(collection, Scope::Any),
        Name::KeyIn(collection, Shown::Whole(key)) => {
            may_read_in(collection, Scope::Key(&Key::new(key.as_bytes())))
        }
        Name::KeyIn(collection, Shown::Prefix(start)) => {
            may_read_in(collection, Scope::Range(&KeyRange::prefix(start.as_bytes())))
        }
    }
}

impl Api {
    /// The watches at this node. `change_watches` counts only those that deliver every change, so the other
    /// kinds are added.
    pub(crate) fn watchers(&self) -> Watchers {
        let mut watchers = self.info.change_watches.report();
        watchers.plain += self.info.plain_watchers.get();
        watchers.collections += self.collections.watchers();
        watchers
    }

    /// This node's own activity, with the transactions after a timestamp of its clock.
    pub(crate) fn activity_report(&self, after_ms: u64) -> ActivityReport {
        self.info.recent.report(after_ms, self.watchers(), &|name| may_see(self.handle.caller(), name))
    }

    /// The activity of all nodes, for the dashboard. `me` is this node.
    pub fn activity_json(&self, me: &Node) -> Json {
        self.info.recent.json(me, self.watchers(), &|name| may_see(self.handle.caller(), name))
    }
}
