//! The listings of users, tokens and roles.

use crate::backups::report::time_text;
use crate::output::{Output, columns, rows};
use auth::grant::Grant;
use auth::ring_users::{RingUser, Role};
use auth::users_file::{UserEntry, token_id};
use proto::v1;
use serde_json::json;

fn yes(is_set: bool) -> String {
    if is_set { "yes" } else { "" }.to_owned()
}

/// Lists the ring's users if `is_ring`, and otherwise those of a users file. The latter have neither roles
/// nor passwords, and no columns for them.
pub(super) fn users(all: &[v1::User], is_ring: bool) -> Output {
    let quoted = |all: &[String]| all.iter().map(|p| format!("'{p}'")).collect::<Vec<_>>().join(" ");
    let inside = |e: &UserEntry| -> Vec<String> {
        let grants = e.grants().into_iter().filter(|g| {
            matches!(
                g,
                Grant::Keys { collection: Some(_), .. } | Grant::Collections { .. } | Grant::Range { .. }
            )
        });
        grants.map(|grant| grant.to_string()).collect()
    };
    let mut head = vec![
        "USER",
        "READS",
        "WRITES",
        "RING",
        "TOKENS",
        "CERTIFICATES",
        "IN_COLLECTIONS",
        "CHECKS",
        "ETCD_KEY_SPACE",
    ];
    head.extend(is_ring.then_some(["ROLES", "PASSWORD"]).into_iter().flatten());
    let describe = |user: &v1::User| {
        let e = RingUser::from_wire(user).entry;
        let ring = if e.administer {
            "administer"
        } else if e.monitor {
            "watch"
        } else {
            ""
        };
        let mut row = vec![
            user.name.clone(),
            quoted(&e.read),
            quoted(&e.write),
            ring.to_owned(),
            e.tokens.len().to_string(),
            e.certificates.join(" "),
            inside(&e).join(", "),
            yes(e.checks),
            user.etcd_key_space.clone(),
            user.roles.join(" "),
            yes(user.has_password),
        ];
        row.truncate(head.len());
        let json = json!({
            "user": user.name, "read": e.read, "write": e.write, "watch": e.monitor, "administer": e.administer,
            "tokens": e.tokens.len(), "certificates": e.certificates, "collections": e.collections, "checks": e.checks,
            "etcd_key_space": e.etcd_key_space, "roles": user.roles, "has_password": user.has_password,
            "collection_prefixes": e.collection_prefixes,
        });
        (row, json)
    };
    let (table, json): (Vec<_>, Vec<_>) = all.iter().map(describe).unzip();
    let table = rows(&head, table);
    Output::new(columns(&table), json!({ "users": json }), table)
}

/// Lists a user's tokens. An expiry of 0 means never.
pub(super) fn tokens(user: &v1::User) -> Output {
    let describe = |token: &v1::UserToken| {
        let (id, expires_s) = (token_id(&token.hash), Some(token.expires_seconds).filter(|at| *at > 0));
        let time = expires_s.map(|at| time_text(at.saturating_mul(1000)));
        let is_expired = expires_s.is_some_and(|at| at <= auth::now_s());
        let row = vec![id.to_owned(), time.clone().unwrap_or_else(|| "never".to_owned()), yes(is_expired)];
        (row, json!({ "id": id, "expires": time, "expired": is_expired }))
    };
    let (table, json): (Vec<_>, Vec<_>) = user.tokens.iter().map(describe).unzip();
    let table = rows(&["ID", "EXPIRES", "EXPIRED"], table);
    Output::new(columns(&table), json!({ "user": user.name, "tokens": json }), table)
}

pub(super) fn roles(all: &[v1::Role]) -> Output {
    let describe = |role: &v1::Role| {
        let is_root = role.name == auth::ring_users::ROOT;
        let permissions =
            if is_root { UserEntry::with_all_permissions() } else { Role::from_wire(role).permissions };
        let flags: Vec<String> = permissions.grants().iter().map(Grant::to_string).collect();
        (vec![role.name.clone(), flags.join(", ")], json!({ "role": role.name, "permissions": flags }))
    };
    let (table, json): (Vec<_>, Vec<_>) = all.iter().map(describe).unzip();
    let table = rows(&["ROLE", "PERMISSIONS"], table);
    Output::new(columns(&table), json!({ "roles": json }), table)
}
