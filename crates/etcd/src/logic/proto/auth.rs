//! The messages of the `Auth` service.

use bytes::Bytes;
use prost::{Enumeration, Message};

use super::ResponseHeader;

#[derive(Clone, PartialEq, Message)]
pub struct AuthenticateRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub password: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct AuthenticateResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(string, tag = 2)]
    pub token: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct AuthStatusResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(bool, tag = 2)]
    pub enabled: bool,
    #[prost(uint64, tag = 3)]
    pub auth_revision: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct UserAddOptions {
    #[prost(bool, tag = 1)]
    pub no_password: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct UserAddRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub password: String,
    #[prost(message, optional, tag = 3)]
    pub options: Option<UserAddOptions>,
    #[prost(string, tag = 4)]
    pub hashed_password: String,
}

/// The request of `UserChangePassword`.
#[derive(Clone, PartialEq, Message)]
pub struct PasswordRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub password: String,
    #[prost(string, tag = 3)]
    pub hashed_password: String,
}

/// The request of `UserGet`, `UserDelete` and `RoleAdd`.
#[derive(Clone, PartialEq, Message)]
pub struct NameRequest {
    #[prost(string, tag = 1)]
    pub name: String,
}

/// The request of `RoleGet` and `RoleDelete`.
#[derive(Clone, PartialEq, Message)]
pub struct RoleRequest {
    #[prost(string, tag = 1)]
    pub role: String,
}

/// The request of `UserGrantRole`.
#[derive(Clone, PartialEq, Message)]
pub struct UserRoleRequest {
    #[prost(string, tag = 1)]
    pub user: String,
    #[prost(string, tag = 2)]
    pub role: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct RevokeRoleRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub role: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Permission {
    #[prost(enumeration = "PermissionType", tag = 1)]
    pub kind: i32,
    #[prost(bytes = "bytes", tag = 2)]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = 3)]
    pub range_end: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub enum PermissionType {
    Read = 0,
    Write = 1,
    ReadWrite = 2,
}

#[derive(Clone, PartialEq, Message)]
pub struct GrantPermissionRequest {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(message, optional, tag = 2)]
    pub perm: Option<Permission>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RevokePermissionRequest {
    #[prost(string, tag = 1)]
    pub role: String,
    #[prost(bytes = "bytes", tag = 2)]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = 3)]
    pub range_end: Bytes,
}

/// The response of `UserGet` and `RoleList`.
#[derive(Clone, PartialEq, Message)]
pub struct RolesResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(string, repeated, tag = 2)]
    pub roles: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct UsersResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(string, repeated, tag = 2)]
    pub users: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RoleGetResponse {
    #[prost(message, optional, tag = 1)]
    pub header: Option<ResponseHeader>,
    #[prost(message, repeated, tag = 2)]
    pub perm: Vec<Permission>,
}
