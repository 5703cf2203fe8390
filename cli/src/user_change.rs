//! Reports the nodes at which a change of the ring's users is not in force.

use crate::output::Output;
use errors::Exit;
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
