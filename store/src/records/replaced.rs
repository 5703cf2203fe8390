//! Reports which values a command has replaced, so that data which is derived from them can follow.

use super::Records;
use crate::command::{Action, Command, CommandResult};
use crate::key::Key;
use crate::record::Index;
use crate::value::Value;

/// A key that a command has written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replaced {
    /// Its collection, unless it is a plain key.
    pub collection: Option<Key>,
    /// The key.
    pub key: Key,
    /// Its value before the command.
    pub previous: Option<Value>,
}

impl Records {
    /// Like [`Records::apply`]. The keys of a collection that is restored or deleted as a whole are not reported.
    pub fn apply_and_report(&mut self, index: Index, command: &Command) -> (CommandResult, Vec<Replaced>) {
        self.replaced = Some(Vec::new());
        let result = self.apply(index, command);
        let mut replaced = self.replaced.take().unwrap_or_default();
        if let Command::Execute { action: Action::Edit { collection, .. }, .. }
        | Command::ExpireLease { collection, .. } = command
        {
            let changed = self.collections.get(collection);
            replaced.extend(changed.replaced_by(self.version_at(index)).map(|(key, before)| Replaced {
                collection: Some(collection.clone()),
                key: key.clone(),
                previous: before.and_then(|item| item.value),
            }));
        }
        (result, replaced)
    }
}
