//! Lists the users and roles that are in force at this node, for the dashboard. They come from the node's own
//! copy, so listing them needs no quorum.
//!
//! Invariants:
//! 1. Only a caller who may manage users sees them.
//! 2. No response has the hash of a token or of a password.

use super::paging;
use super::response::{Answer, JsonResponse, error_json, field};
use auth::listing::{UserListing, UserSource};
use auth::ring_users::RingUser;
use auth::users_file::{UserEntry, token_id};
use runtime::offload;
use serde_json::{Value as Json, json};
use service::Api;
use std::sync::Arc;

/// All users and roles, if the caller may see them. `None` if the node requires no login.
async fn listing(api: &Api) -> Result<Option<UserListing>, JsonResponse> {
    let access = Arc::clone(&api.info().access);
    if access.has_users() {
        api.authorize_user_management("list users").map_err(|report| error_json(&report))?;
    }
    Ok(offload::join(tokio::task::spawn_blocking(move || access.listing())).await)
}

fn permissions_json(entry: &UserEntry) -> Json {
    entry.grants().iter().map(ToString::to_string).collect()
}

fn user_json(name: &str, source: UserSource, user: &RingUser) -> Json {
    let source = match source {
        UserSource::RootToken => "root_token",
        UserSource::File => "file",
        UserSource::Ring => "ring",
    };
    let token = |hash: &String| json!({ "id": token_id(hash), "expires_seconds": user.expiries.get(hash) });
    json!({
        "name": name, "source": source, "roles": user.roles, "permissions": permissions_json(&user.entry),
        "tokens": user.entry.tokens.iter().map(token).collect::<Json>(), "certificates": user.entry.certificates,
        "has_password": user.password.is_some(), "etcd_key_space": user.entry.etcd_key_space,
    })
}

/// One page of the users whose names have the request's `prefix`.
pub(super) async fn users(api: &Api, body: &Json) -> Answer {
    let listing = listing(api).await?;
    let all = listing.iter().flat_map(|listing| &listing.users);
    let found: Vec<_> = all.filter(|((name, _), _)| name.starts_with(field(body, "prefix"))).collect();
    let mut page = paging::page(body, &found, |((name, source), user)| user_json(name, *source, user))?;
    page["requires_login"] = json!(listing.is_some());
    // Without a copy of the users that are stored in the ring, the list has only the node's local ones.
    page["whole"] = json!(listing.is_none() || api.info().access.has_ring_users());
    Ok(page)
}

/// The same for roles.
pub(super) async fn roles(api: &Api, body: &Json) -> Answer {
    let listing = listing(api).await?;
    let all = listing.iter().flat_map(|listing| &listing.roles);
    let found: Vec<_> = all.filter(|(name, _)| name.starts_with(field(body, "prefix"))).collect();
    paging::page(
        body,
        &found,
        |(name, role)| json!({ "name": name, "permissions": permissions_json(&role.permissions) }),
    )
}
