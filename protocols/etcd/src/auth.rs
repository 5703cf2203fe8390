//! `etcdserverpb.Auth`, as a view of the ring's users and roles. A token also works as its user's password.
//!
//! At a node that requires no login, `Authenticate` reports that authentication is not enabled, and clients
//! continue without it. *Local* users, which come from a node's users file or root token, are shown but
//! cannot be changed. A role's permissions are those in the key space of the call. A `Grant` is here one
//! permission of a role. No call reads keys, so each response's header has the revision 0.

mod permissions;

use super::errors::{BUSY, DENIED, unless_not_loaded};
use super::{Etcd, RpcResult};
use ::auth::Permission;
use ::auth::grant::Grant;
use ::auth::password::Password;
use ::auth::ring_users::{ROOT, RingUser, Role};
use ::auth::users_file::UserEntry;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, HeaderValue};
use proto::error::ApiError;
use proto::etcd::etcdserverpb::ResponseHeader;
use proto::etcd::etcdserverpb::auth_server::Auth;
use proto::etcd::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest,
    AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse, AuthRoleGetRequest,
    AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse,
    AuthRoleListRequest, AuthRoleListResponse, AuthRoleRevokePermissionRequest,
    AuthRoleRevokePermissionResponse, AuthStatusRequest, AuthStatusResponse, AuthUserAddRequest,
    AuthUserAddResponse, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse,
    AuthUserDeleteRequest, AuthUserDeleteResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
};
use service::users::{LoginError, UserChanges, UserRecords};
use std::collections::{BTreeMap, BTreeSet};
use tonic::{Request, Response, Status, async_trait};

const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";
const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
const USER_NOT_FOUND: &str = "etcdserver: user name not found";
const USER_EXISTS: &str = "etcdserver: user name already exists";
const USER_EMPTY: &str = "etcdserver: user name is empty";
const ROLE_NOT_FOUND: &str = "etcdserver: role name not found";
const ROLE_EXISTS: &str = "etcdserver: role name already exists";
const ROLE_EMPTY: &str = "etcdserver: role name is empty";
const ROLE_NOT_GRANTED: &str = "etcdserver: role is not granted to the user";
const PERMISSION_NOT_GIVEN: &str = "etcdserver: permission not given";
const PERMISSION_NOT_GRANTED: &str = "etcdserver: permission is not granted to the role";
const INVALID_MANAGEMENT: &str = "etcdserver: invalid auth management";

/// The longest password, and the longest name in a login. Anyone may send those, and they are copied and
/// hashed.
const CREDENTIAL_BYTES_MAX: usize = 4096;

type Header = Option<ResponseHeader>;

/// The change that stores one user, or for `None` removes it. `of_role` does the same for a role.
fn of_user(name: &str, user: Option<RingUser>) -> UserChanges {
    UserChanges { users: BTreeMap::from([(name.to_owned(), user)]), ..UserChanges::default() }
}

fn of_role(name: &str, role: Option<Role>) -> UserChanges {
    UserChanges { roles: BTreeMap::from([(name.to_owned(), role)]), ..UserChanges::default() }
}

impl Etcd {
    fn key_space_name(&self) -> String {
        String::from_utf8_lossy(self.collection.as_bytes()).into_owned()
    }

    /// Checks that the caller may manage users, and logs the action `what`.
    fn check_manager(&self, what: &'static str) -> Result<(), Status> {
        self.api.authorize_user_management(what).map_err(|report| match report.code {
            code if code == ::errors::LOGIN_NOT_REQUIRED => Status::failed_precondition(format!(
                "{NOT_ENABLED}: start every node with --root-token-file FILE"
            )),
            _ => Status::permission_denied(DENIED),
        })
    }

    /// Like [`Etcd::check_manager`], but logs only a refusal.
    fn refuse_others(&self, what: &'static str) -> Result<(), Status> {
        if self.api.may_manage_users() { Ok(()) } else { self.check_manager(what) }
    }

    /// Changes users or roles. A node may not have confirmed the change, require no login, or have a local
    /// user of the same name. etcd's API cannot report that, so this node's log does.
    async fn change_records(
        &self,
        what: &'static str,
        edit: impl Fn(&UserRecords) -> Result<UserChanges, Status>,
    ) -> Result<Header, Status> {
        self.refuse_others(what)?;
        let applied = self.api.change_users(what, edit).await?;
        let nodes = [applied.unconfirmed, applied.without_login, applied.shadowing].concat().join(", ");
        if !nodes.is_empty() {
            tracing::warn!(what, nodes, "a change of users is stored, but may not be in force at some nodes");
        }
        self.header(0).await
    }

    /// Changes a user of the ring, or removes it if `edit` returns `None`.
    async fn change_user(
        &self,
        what: &'static str,
        name: &str,
        edit: impl Fn(&UserRecords, RingUser) -> Result<Option<RingUser>, Status>,
    ) -> Result<Header, Status> {
        let change = |records: &UserRecords| {
            if self.api.info().access.is_local(name) {
                let cause = "the user comes from this node's users file or root token";
                return Err(Status::failed_precondition(format!("{INVALID_MANAGEMENT}: {cause}")));
            }
            let user = records.get(name).ok_or_else(|| Status::failed_precondition(USER_NOT_FOUND))?;
            Ok(of_user(name, edit(records, user)?))
        };
        self.change_records(what, change).await
    }

    async fn change_grants(
        &self,
        what: &'static str,
        name: &str,
        edit: impl Fn(&mut Vec<Grant>) -> Result<(), Status>,
    ) -> Result<Header, Status> {
        let change = |records: &UserRecords| {
            // As in etcd, this role allows everything, whichever permissions it is granted.
            if name == ROOT {
                return Ok(UserChanges::default());
            }
            let mut role: Role =
                records.get(name).ok_or_else(|| Status::failed_precondition(ROLE_NOT_FOUND))?;
            let mut grants = role.permissions.grants();
            edit(&mut grants)?;
            role.permissions.set_grants(&grants);
            Ok(of_role(name, Some(role)))
        };
        self.change_records(what, change).await
    }

    /// Hashes a new password. An empty password is none.
    async fn new_password(&self, password: &str, hashed: &str) -> Result<Option<Password>, Status> {
        self.refuse_others("set a password")?;
        if !hashed.is_empty() {
            return Err(Status::invalid_argument("kvnode takes no hashedPassword: send the password"));
        } else if password.len() > CREDENTIAL_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "a password has at most {CREDENTIAL_BYTES_MAX} bytes"
            )));
        } else if password.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.api.hash_password(password.to_owned()).await.map_err(ApiError::from)?))
    }

    /// The roles of a user, or `None` if it does not exist. A local user has the role `root` if it has every
    /// permission, and otherwise none.
    fn roles_of(&self, records: &UserRecords, name: &str) -> Option<Vec<String>> {
        let Ok(local) = self.api.info().access.caller_named(Some(name)) else {
            let mut roles = records.get::<RingUser>(name)?.roles;
            roles.sort();
            return Some(roles);
        };
        let is_root = local.may(Permission::Write(&[])) && local.may(Permission::Administer(""));
        Some(Vec::from_iter(is_root.then(|| ROOT.to_owned())))
    }

    /// The name of the user who calls.
    fn own_name(&self) -> Option<&str> {
        let caller = self.api.handle().caller();
        caller.is_user().then(|| caller.name())
    }
}

#[async_trait]
impl Auth for Etcd {
    async fn auth_enable(&self, _: Request<AuthEnableRequest>) -> RpcResult<AuthEnableResponse> {
        // Only the nodes' settings turn authentication on, so this call succeeds just if it is on already.
        self.check_manager("enable authentication")?;
        Ok(Response::new(AuthEnableResponse { header: self.header(0).await? }))
    }

    async fn auth_disable(&self, _: Request<AuthDisableRequest>) -> RpcResult<AuthDisableResponse> {
        self.refuse_others("disable authentication")?;
        let cause = "each node's own settings turn authentication on; restart the nodes without --root-token-file and --users";
        Err(Status::failed_precondition(format!("{INVALID_MANAGEMENT}: {cause}")))
    }

    async fn auth_status(&self, _: Request<AuthStatusRequest>) -> RpcResult<AuthStatusResponse> {
        let header = self.header(0).await?;
        Ok(Response::new(AuthStatusResponse {
            header,
            enabled: self.api.info().access.has_users(),
            auth_revision: 1,
        }))
    }

    async fn authenticate(&self, r: Request<AuthenticateRequest>) -> RpcResult<AuthenticateResponse> {
        let AuthenticateRequest { name, password } = r.into_inner();
        let access = &self.api.info().access;
        if !access.has_users() {
            return Err(Status::failed_precondition(NOT_ENABLED));
        } else if name.len().max(password.len()) > CREDENTIAL_BYTES_MAX {
            return Err(Status::invalid_argument(FAILED));
        }
        let basic = format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
        let headers = HeaderMap::from_iter(HeaderValue::from_str(&basic).map(|basic| (AUTHORIZATION, basic)));
        // A password that is a valid token is returned as the token. Any other has to be the user's password.
        let token = match access.authenticate(&headers, &Extensions::new()) {
            Ok(_) => password,
            Err(report) => self.api.log_in(name.clone(), password).await.map_err(|error| {
                let is_user = access.is_local(&name) || access.password_of(&name).is_some();
                self.api.account().record_failed_login(is_user.then_some(&*name), report.code);
                match error {
                    // A node that has not loaded the ring's users yet sends the client to another node.
                    LoginError::Wrong => unless_not_loaded(&report, Status::invalid_argument(FAILED)),
                    LoginError::TooMany => Status::resource_exhausted(BUSY),
                }
            })?,
        };
        Ok(Response::new(AuthenticateResponse { header: self.header(0).await?, token }))
    }

    async fn user_add(&self, r: Request<AuthUserAddRequest>) -> RpcResult<AuthUserAddResponse> {
        let AuthUserAddRequest { name, password, options, hashed_password } = r.into_inner();
        let password =
            if options.is_some_and(|options| options.no_password) { String::new() } else { password };
        let password = self.new_password(&password, &hashed_password).await?;
        // As in etcd, a client certificate with the user's name logs it in.
        let user = RingUser {
            password,
            ..UserEntry { certificates: vec![name.clone()], ..UserEntry::default() }.into()
        };
        let add = |records: &UserRecords| match self.roles_of(records, &name) {
            _ if name.is_empty() => Err(Status::invalid_argument(USER_EMPTY)),
            Some(_) => Err(Status::failed_precondition(USER_EXISTS)),
            None => Ok(of_user(&name, Some(user.clone()))),
        };
        Ok(Response::new(AuthUserAddResponse { header: self.change_records("add a user", add).await? }))
    }

    async fn user_get(&self, r: Request<AuthUserGetRequest>) -> RpcResult<AuthUserGetResponse> {
        let name = &r.get_ref().name;
        if self.own_name() != Some(name) {
            self.check_manager("list users")?;
        }
        let roles = self.roles_of(&self.api.user_records().await?, name);
        let roles = roles.ok_or_else(|| Status::failed_precondition(USER_NOT_FOUND))?;
        Ok(Response::new(AuthUserGetResponse { header: self.header(0).await?, roles }))
    }

    async fn user_list(&self, _: Request<AuthUserListRequest>) -> RpcResult<AuthUserListResponse> {
        self.check_manager("list users")?;
        let mut users = BTreeSet::from_iter(self.api.info().access.local_names());
        users.extend(self.api.user_records().await?.names::<RingUser>().map(str::to_owned));
        Ok(Response::new(AuthUserListResponse {
            header: self.header(0).await?,
            users: Vec::from_iter(users),
        }))
    }

    async fn user_delete(&self, r: Request<AuthUserDeleteRequest>) -> RpcResult<AuthUserDeleteResponse> {
        let header = self.change_user("remove a user", &r.get_ref().name, |_, _| Ok(None)).await?;
        Ok(Response::new(AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        r: Request<AuthUserChangePasswordRequest>,
    ) -> RpcResult<AuthUserChangePasswordResponse> {
        let AuthUserChangePasswordRequest { name, password, hashed_password } = r.into_inner();
        let new = self.new_password(&password, &hashed_password).await?;
        // Provisioning tools set the same password on each run. A new salt would end the user's logins and
        // streams.
        let same = self.api.stored_password_if_same(&name, password).await?;
        let set = |_: &UserRecords, user: RingUser| {
            let is_kept = same.is_some() && user.password == same;
            Ok(Some(if is_kept { user } else { RingUser { password: new.clone(), ..user } }))
        };
        Ok(Response::new(AuthUserChangePasswordResponse {
            header: self.change_user("change a password", &name, set).await?,
        }))
    }

    async fn user_grant_role(
        &self,
        r: Request<AuthUserGrantRoleRequest>,
    ) -> RpcResult<AuthUserGrantRoleResponse> {
        let AuthUserGrantRoleRequest { user: name, role } = r.into_inner();
        // Scripts that set up etcd grant root its role, which it has already.
        if name == ROOT && role == ROOT && self.api.info().access.is_local(ROOT) {
            self.check_manager("grant a role")?;
            if self.roles_of(&self.api.user_records().await?, ROOT).is_some_and(|roles| !roles.is_empty()) {
                return Ok(Response::new(AuthUserGrantRoleResponse { header: self.header(0).await? }));
            }
        }
        let grant = |records: &UserRecords, mut user: RingUser| {
            if !records.has_role(&role) {
                return Err(Status::failed_precondition(ROLE_NOT_FOUND));
            } else if !user.roles.contains(&role) {
                user.roles.push(role.clone());
            }
            Ok(Some(user))
        };
        Ok(Response::new(AuthUserGrantRoleResponse {
            header: self.change_user("grant a role", &name, grant).await?,
        }))
    }

    async fn user_revoke_role(
        &self,
        r: Request<AuthUserRevokeRoleRequest>,
    ) -> RpcResult<AuthUserRevokeRoleResponse> {
        let AuthUserRevokeRoleRequest { name, role } = r.into_inner();
        let revoke = |_: &UserRecords, mut user: RingUser| {
            if !user.roles.contains(&role) {
                return Err(Status::failed_precondition(ROLE_NOT_GRANTED));
            }
            user.roles.retain(|granted| *granted != role);
            Ok(Some(user))
        };
        Ok(Response::new(AuthUserRevokeRoleResponse {
            header: self.change_user("revoke a role", &name, revoke).await?,
        }))
    }

    async fn role_add(&self, r: Request<AuthRoleAddRequest>) -> RpcResult<AuthRoleAddResponse> {
        let name = &r.get_ref().name;
        let add = |records: &UserRecords| match records.get::<Role>(name) {
            _ if name.is_empty() => Err(Status::invalid_argument(ROLE_EMPTY)),
            Some(_) => Err(Status::failed_precondition(ROLE_EXISTS)),
            None => Ok(of_role(name, Some(Role::default()))),
        };
        Ok(Response::new(AuthRoleAddResponse { header: self.change_records("add a role", add).await? }))
    }

    async fn role_get(&self, r: Request<AuthRoleGetRequest>) -> RpcResult<AuthRoleGetResponse> {
        // A user may read its own roles, and only a manager may read the others.
        let (name, records) = (&r.get_ref().role, self.api.user_records().await?);
        if !self
            .own_name()
            .and_then(|own| self.roles_of(&records, own))
            .is_some_and(|roles| roles.contains(name))
        {
            self.check_manager("list roles")?;
        }
        let permissions = match records.get::<Role>(name) {
            _ if name == ROOT => UserEntry::with_all_permissions(),
            role => role.ok_or_else(|| Status::failed_precondition(ROLE_NOT_FOUND))?.permissions,
        };
        let key_space = self.key_space_name();
        let mut perm: Vec<_> =
            permissions.grants().iter().filter_map(|g| permissions::to_permission(&key_space, g)).collect();
        perm.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(Response::new(AuthRoleGetResponse { header: self.header(0).await?, perm }))
    }

    async fn role_list(&self, _: Request<AuthRoleListRequest>) -> RpcResult<AuthRoleListResponse> {
        self.check_manager("list roles")?;
        let roles: BTreeSet<_> =
            self.api.user_records().await?.names::<Role>().chain([ROOT]).map(str::to_owned).collect();
        Ok(Response::new(AuthRoleListResponse {
            header: self.header(0).await?,
            roles: Vec::from_iter(roles),
        }))
    }

    async fn role_delete(&self, r: Request<AuthRoleDeleteRequest>) -> RpcResult<AuthRoleDeleteResponse> {
        let name = &r.get_ref().role;
        let delete = |records: &UserRecords| match records.has_role(name) {
            _ if name == ROOT => Err(Status::invalid_argument(INVALID_MANAGEMENT)),
            true => Ok(of_role(name, None)),
            false => Err(Status::failed_precondition(ROLE_NOT_FOUND)),
        };
        Ok(Response::new(AuthRoleDeleteResponse {
            header: self.change_records("remove a role", delete).await?,
        }))
    }

    async fn role_grant_permission(
        &self,
        r: Request<AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<AuthRoleGrantPermissionResponse> {
        let (AuthRoleGrantPermissionRequest { name, perm }, key_space) =
            (r.into_inner(), self.key_space_name());
        let grant = |grants: &mut Vec<Grant>| {
            let permission = perm.as_ref().ok_or_else(|| Status::invalid_argument(PERMISSION_NOT_GIVEN))?;
            let new = permissions::to_grant(&key_space, permission)?;
            // As in etcd, it replaces the permission on the same range.
            let span = permissions::span_of(&permission.key, &permission.range_end);
            grants.retain(|old| !permissions::is_for(old, &key_space, &span));
            grants.push(new);
            Ok(())
        };
        Ok(Response::new(AuthRoleGrantPermissionResponse {
            header: self.change_grants("grant a permission", &name, grant).await?,
        }))
    }

    async fn role_revoke_permission(
        &self,
        r: Request<AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<AuthRoleRevokePermissionResponse> {
        let (AuthRoleRevokePermissionRequest { role, key, range_end }, key_space) =
            (r.into_inner(), self.key_space_name());
        let revoke = |grants: &mut Vec<Grant>| {
            let (span, count) = (permissions::span_of(&key, &range_end), grants.len());
            grants.retain(|old| !permissions::is_for(old, &key_space, &span));
            if grants.len() < count {
                Ok(())
            } else {
                Err(Status::failed_precondition(PERMISSION_NOT_GRANTED))
            }
        };
        Ok(Response::new(AuthRoleRevokePermissionResponse {
            header: self.change_grants("revoke a permission", &role, revoke).await?,
        }))
    }
}
