//! Reports on a change of the ring's users: the nodes at which it is not in force, and the grants that a
//! *conversion* has added. A user's prefix used to cover collections too, so a user from before that change
//! gets a grant for each of those.

use crate::output::Output;
use auth::grant::Grant;
use errors::{Exit, key_text};
use proto::v1;
use serde_json::json;

/// Adds a note for each reason, and makes the exit code that of findings if there is any.
pub(super) fn report_where_not_in_force(applied: &v1::ApplyUsersResponse, output: &mut Output) {
    let v1::ApplyUsersResponse { unconfirmed, without_login, shadowing, shadowed_users } = applied;
    let names = shadowed_users.join(", ");
    for (field, nodes, reason) in [
        (
            "unconfirmed",
            unconfirmed,
            "did not confirm it; a node applies it as soon as it reaches a quorum".to_owned(),
        ),
        ("without_login", without_login, "require no login; start them with --root-token-file".to_owned()),
        (
            "shadowing",
            shadowing,
            format!(
                "have a user of the same name ({names}) in their users file or as their root token, which wins"
            ),
        ),
    ] {
        output.json[field] = json!(nodes);
        if !nodes.is_empty() {
            output
                .notes
                .push(format!("the change is stored, but these nodes {reason}: {}", nodes.join(", ")));
            output.exit = Exit::Findings;
        }
    }
}

/// A grant, with the user or the role that has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HeldGrant {
    /// "user" or "role".
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) grant: Grant,
}

/// Lists the grants, so that an operator can revoke the unintended ones.
pub(super) fn report_converted(grants: &[HeldGrant], output: &mut Output) {
    let row = |held: &HeldGrant| json!({ held.kind: held.name, "grant": held.grant.to_string() });
    output.json["converted_grants"] = grants.iter().map(row).collect();
    if !grants.is_empty() {
        let head = "a prefix covers only plain keys, so these grants keep the collections; revoke those that you did not intend:";
        let line =
            |HeldGrant { kind, name, grant }: &HeldGrant| format!("  {kind} {}: {grant}", key_text(name));
        output.notes.extend([head.to_owned()].into_iter().chain(grants.iter().map(line)));
    }
}
