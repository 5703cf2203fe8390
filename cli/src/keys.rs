//! What the commands for keys share, for plain keys and collections alike.

pub(crate) mod filter;
pub(crate) mod flags;
pub(crate) mod hint;
pub(crate) mod listing;
pub(crate) mod selection;
pub(crate) mod show;
pub(crate) mod snapshot;

use errors::key_text;

/// Names the keys with a prefix in a collection or among the plain keys, after a word such as "no" or "all".
pub(crate) fn scope_text(noun: &str, collection: Option<&str>, prefix: &str) -> String {
    let prefix =
        if prefix.is_empty() { String::new() } else { format!(" with the prefix \"{}\"", key_text(prefix)) };
    match collection {
        Some(name) => format!("{noun}{prefix} in the collection \"{}\"", key_text(name)),
        None => format!("{noun}{prefix} among the plain keys"),
    }
}
