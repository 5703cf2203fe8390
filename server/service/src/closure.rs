//! What a closed node says: in its errors, its readiness and its findings.

use errors::Diagnostic;
use messages::api::Closure;

/// Why the node is closed.
pub(crate) fn cause(closure: Closure) -> String {
    match closure {
        Closure::Yielded { to } => {
            format!(
                "it created a second ring while it could not reach the older ring {to}, which has since claimed it"
            )
        }
        Closure::Replaced { by } => {
            format!("ring {by} has continued from this ring's backups, and replaces it")
        }
        Closure::Stopping => "its whole ring stops, and saves its last writes".to_owned(),
        Closure::Demoted => "its ring was demoted".to_owned(),
        Closure::Unconfirmed => {
            "--standby-of has not shown yet that no other ring has replaced its own".to_owned()
        }
    }
}

/// What an administrator has to do.
pub fn fix(closure: Closure) -> &'static str {
    match closure {
        Closure::Yielded { .. } => {
            "save its keys with 'kvnode export FILE --endpoint HOST:PORT' if they matter, and then make it join the older ring \
             with 'kvnode dissolve --endpoint HOST:PORT'"
        }
        Closure::Replaced { .. } => "run 'kvnode demote', which makes this site a standby of that ring",
        Closure::Stopping => "restore the backups into a new ring once the nodes have exited",
        Closure::Demoted => {
            "run 'kvnode promote' at the other site, or if the move is called off, 'kvnode demote --undo' here"
        }
        Closure::Unconfirmed => "see what 'kvnode status' reports about that destination, if this lasts",
    }
}

/// The error for a client. Its code is that of any node that is not ready, so that the client tries another.
pub(crate) fn refusal(closure: Closure) -> Diagnostic {
    Diagnostic::new(
        errors::NODE_NOT_READY,
        "this node is closed to clients; nothing was applied",
        cause(closure),
        format!("use a node of the ring that serves; an administrator has to {}", fix(closure)),
    )
    .with("closed", true)
}
