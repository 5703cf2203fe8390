//! The users and roles that the ring stores.

use crate::attempts::Effect;
use crate::raw::unary;
use crate::route::Target;
use crate::unary::Write;
use crate::{Client, Error};
use proto::v1;
use proto::v1::backups_client::BackupsClient;
use proto::v1::users_client::UsersClient;

const APPLY: &str = "/kvnode.v1.Users/Apply";
/// The key whose partition records the ticket of a change. A client cannot name the collection that holds the users.
const TICKET_KEY: &str = "users";

impl Client {
    unary! {
        /// A page of users.
        list_users, UsersClient::list_users, v1::ListUsersRequest => v1::ListUsersResponse, Read
    }
    unary! {
        /// A page of roles.
        list_roles, UsersClient::list_roles, v1::ListRolesRequest => v1::ListRolesResponse, Read
    }

    /// Changes users and roles atomically, and at most once. [`Error::Conflict`] if one that it puts has changed since it was read.
    pub async fn apply_users(&self, request: v1::ApplyUsersRequest) -> Result<v1::ApplyUsersResponse, Error> {
        // A removal has no condition, so a repeated one could remove a new user of the same name.
        let write = self.key_write(TICKET_KEY, APPLY, &request);
        Ok(self.write(Write { target: Target::Endpoint, ..write }).await?.0)
    }

    unary! {
        /// Returns once every earlier change of users is in force at the node that answers.
        sync_users, UsersClient::sync, v1::SyncUsersRequest => v1::SyncUsersResponse, Read
    }
    unary! {
        /// Restores the index definitions, or the users and roles, of a backup's header.
        load_ring_records, BackupsClient::load_ring_records, v1::LoadRingRecordsRequest => v1::LoadRingRecordsResponse, Idempotent
    }
}
