//! The environment variables by which `kvnode lock` names its lock to `kvnode txn --holding-lock`.

use crate::input::usage;
use crate::keys::show::lease_text;
use client::{Guard, Lock};
use errors::Diagnostic;
use std::collections::BTreeMap;

const TOKEN: &str = "LOCK_TOKEN";
const KEY: &str = "LOCK_KEY";
const COLLECTION: &str = "LOCK_COLLECTION";
const LEASE: &str = "LOCK_LEASE";

/// The variables for a command that runs under `lock`.
pub(crate) fn of_lock(collection: &str, lock: &Lock) -> [(&'static str, String); 4] {
    [
        (TOKEN, lock.token().to_string()),
        (KEY, lock.key().to_owned()),
        (COLLECTION, collection.to_owned()),
        (LEASE, lease_text(lock.lease().id())),
    ]
}

/// The collection and the guard of the lock under which this command runs.
pub(crate) fn held_lock(env: &BTreeMap<String, String>) -> Result<(&str, Guard), Diagnostic> {
    let no_lock = |cause: String| {
        let fix = "run it as 'kvnode lock NAME -- kvnode txn --holding-lock ...'";
        usage("--holding-lock has no lock; nothing was applied", cause, fix)
    };
    let variable = |name: &str| {
        env.get(name).filter(|value| !value.is_empty()).ok_or_else(|| no_lock(format!("{name} is not set")))
    };
    let (collection, key) = (variable(COLLECTION)?, variable(KEY)?);
    let token = variable(TOKEN)?.parse().map_err(|_| no_lock(format!("{TOKEN} is not a number")))?;
    Ok((collection, Guard::lock(collection, key, token)))
}
