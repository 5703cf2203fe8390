//! `etcdserverpb.Auth`. Users come from the node's users file, and a user's token is its password.
//!
//! Without that file, `Authenticate` reports that authentication is not enabled, and clients continue without
//! it. Users cannot be managed through this API, and there are no roles.

use super::errors::not_implemented;
use super::{Etcd, RpcResult};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, HeaderValue};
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
use tonic::{Request, Response, Status, async_trait};

const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";
const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

#[async_trait]
impl Auth for Etcd {
    async fn auth_enable(&self, _: Request<AuthEnableRequest>) -> RpcResult<AuthEnableResponse> {
        not_implemented("AuthEnable")
    }

    async fn auth_disable(&self, _: Request<AuthDisableRequest>) -> RpcResult<AuthDisableResponse> {
        not_implemented("AuthDisable")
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
        }
        let basic = format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
        let headers = HeaderMap::from_iter(HeaderValue::from_str(&basic).map(|basic| (AUTHORIZATION, basic)));
        access.authenticate(&headers, &Extensions::new()).map_err(|_| Status::invalid_argument(FAILED))?;
        Ok(Response::new(AuthenticateResponse { header: self.header(0).await?, token: password }))
    }

    async fn user_add(&self, _: Request<AuthUserAddRequest>) -> RpcResult<AuthUserAddResponse> {
        not_implemented("UserAdd")
    }

    async fn user_get(&self, _: Request<AuthUserGetRequest>) -> RpcResult<AuthUserGetResponse> {
        not_implemented("UserGet")
    }

    async fn user_list(&self, _: Request<AuthUserListRequest>) -> RpcResult<AuthUserListResponse> {
        not_implemented("UserList")
    }

    async fn user_delete(&self, _: Request<AuthUserDeleteRequest>) -> RpcResult<AuthUserDeleteResponse> {
        not_implemented("UserDelete")
    }

    async fn user_change_password(
        &self,
        _: Request<AuthUserChangePasswordRequest>,
    ) -> RpcResult<AuthUserChangePasswordResponse> {
        not_implemented("UserChangePassword")
    }

    async fn user_grant_role(
        &self,
        _: Request<AuthUserGrantRoleRequest>,
    ) -> RpcResult<AuthUserGrantRoleResponse> {
        not_implemented("UserGrantRole")
    }

    async fn user_revoke_role(
        &self,
        _: Request<AuthUserRevokeRoleRequest>,
    ) -> RpcResult<AuthUserRevokeRoleResponse> {
        not_implemented("UserRevokeRole")
    }

    async fn role_add(&self, _: Request<AuthRoleAddRequest>) -> RpcResult<AuthRoleAddResponse> {
        not_implemented("RoleAdd")
    }

    async fn role_get(&self, _: Request<AuthRoleGetRequest>) -> RpcResult<AuthRoleGetResponse> {
        not_implemented("RoleGet")
    }

    async fn role_list(&self, _: Request<AuthRoleListRequest>) -> RpcResult<AuthRoleListResponse> {
        not_implemented("RoleList")
    }

    async fn role_delete(&self, _: Request<AuthRoleDeleteRequest>) -> RpcResult<AuthRoleDeleteResponse> {
        not_implemented("RoleDelete")
    }

    async fn role_grant_permission(
        &self,
        _: Request<AuthRoleGrantPermissionRequest>,
    ) -> RpcResult<AuthRoleGrantPermissionResponse> {
        not_implemented("RoleGrantPermission")
    }

    async fn role_revoke_permission(
        &self,
        _: Request<AuthRoleRevokePermissionRequest>,
    ) -> RpcResult<AuthRoleRevokePermissionResponse> {
        not_implemented("RoleRevokePermission")
    }
}
