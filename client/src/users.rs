//! The users and roles that the ring stores.

use crate::attempts::Effect;
use crate::raw::unary;
use crate::{Client, Error};
use proto::v1;
use proto::v1::backups_client::BackupsClient;
use proto::v1::users_client::UsersClient;

impl Client {
    unary! {
        /// A page of users.
        list_users, UsersClient::list_users, v1::ListUsersRequest => v1::ListUsersResponse, Read
    }
    unary! {
        /// A page of roles.
        list_roles, UsersClient::list_roles, v1::ListRolesRequest => v1::ListRolesResponse, Read
    }
    unary! {
        /// Changes users and roles atomically. [`Error::Conflict`] if one has changed since it was read.
        apply_users, UsersClient::apply, v1::ApplyUsersRequest => v1::ApplyUsersResponse, Write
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
