//! The users and roles that the ring stores.

use crate::route::Target;
use crate::unary::Write;
use crate::{Client, Error};
use proto::methods::{backups, users};
use proto::v1;

/// The key whose partition records the ticket of a change. A client cannot name the collection that holds the
/// users.
const TICKET_KEY: &str = "users";

impl Client {
    /// A page of users.
    pub async fn list_users(&self, request: v1::ListUsersRequest) -> Result<v1::ListUsersResponse, Error> {
        self.call(users::LIST_USERS, &request).await
    }

    /// A page of roles.
    pub async fn list_roles(&self, request: v1::ListRolesRequest) -> Result<v1::ListRolesResponse, Error> {
        self.call(users::LIST_ROLES, &request).await
    }

    /// Changes users and roles atomically, and at most once. [`Error::Conflict`] if one that it puts has
    /// changed since it was read.
    pub async fn apply_users(&self, request: v1::ApplyUsersRequest) -> Result<v1::ApplyUsersResponse, Error> {
        // A removal has no condition, so a repeated one could remove a new user of the same name. The ticket
        // that `write` adds prevents that. `TICKET_KEY` does not say where the users are, so the call is not
        // routed to its leader.
        let write = self.key_write(TICKET_KEY, users::APPLY, &request);
        Ok(self.write(Write { target: Target::Endpoint, ..write }).await?.0)
    }

    /// Returns once every earlier change of users is in force at the node that answers.
    pub async fn sync_users(&self, request: v1::SyncUsersRequest) -> Result<v1::SyncUsersResponse, Error> {
        self.call(users::SYNC, &request).await
    }

    /// Restores the index definitions, or the users and roles, of a backup's header.
    pub async fn load_ring_records(
        &self,
        request: v1::LoadRingRecordsRequest,
    ) -> Result<v1::LoadRingRecordsResponse, Error> {
        self.call(backups::LOAD_RING_RECORDS, &request).await
    }
}
