//! Reads the ring's users and roles, page by page.

use crate::client_error::diagnose;
use client::Client;
use errors::Diagnostic;
use proto::v1;

/// The user with this name, or all users if `name` is empty.
pub(super) async fn users(client: &Client, name: &str) -> Result<Vec<v1::User>, Diagnostic> {
    let mut all: Vec<v1::User> = Vec::new();
    loop {
        let after = all.last().map(|user| user.name.clone()).unwrap_or_default();
        let request = v1::ListUsersRequest { name: name.to_owned(), after };
        let page = client.list_users(request).await.map_err(diagnose)?;
        all.extend(page.users);
        if !page.has_more {
            return Ok(all);
        }
    }
}

/// The role with this name, or all roles if `name` is empty.
pub(super) async fn roles(client: &Client, name: &str) -> Result<Vec<v1::Role>, Diagnostic> {
    let mut all: Vec<v1::Role> = Vec::new();
    loop {
        let after = all.last().map(|role| role.name.clone()).unwrap_or_default();
        let request = v1::ListRolesRequest { name: name.to_owned(), after };
        let page = client.list_roles(request).await.map_err(diagnose)?;
        all.extend(page.roles);
        if !page.has_more {
            return Ok(all);
        }
    }
}
