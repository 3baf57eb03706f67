//! etcd's `Auth` service: lists and changes users and roles.

use bytes::Bytes;

use super::CallContext;
use crate::logic::access::{AccountChange, Need, PASSWORD_BYTES, PASSWORD_COSTS, PasswordHash, ROOT};
use crate::logic::cluster::CatalogChange;
use crate::logic::etcd::accounts::{decode_hash, permission, permission_at, root_permission};
use crate::logic::etcd::proto::{
    AuthStatusResponse, Done, GrantPermissionRequest, NameRequest, PasswordRequest, Permission,
    RevokePermissionRequest, RoleGetResponse, RoleRequest, RolesResponse, UserAddRequest, UsersResponse,
};
use crate::logic::etcd::status::{Code, Status};

const LONG_PASSWORD: Status = Status::fixed(Code::Unknown, "bcrypt: password length exceeds 72 bytes");
const FIXED_LOGINS: Status = Status::fixed(
    Code::FailedPrecondition,
    "the settings of this node ask for a user: security.certificates or etcd.client_authority",
);

impl CallContext<'_> {
    /// Catches up with the leader, and then authorizes a call that this node answers from its own copy of the users.
    async fn require_newest(self, need: Need<'_>) -> Result<(), Status> {
        self.gateway.catch_up().await;
        self.require(need)
    }

    pub(super) async fn auth_status(self) -> Result<AuthStatusResponse, Status> {
        self.gateway.catch_up().await;
        Ok(AuthStatusResponse {
            header: self.gateway.last_header(),
            enabled: self.gateway.needs_login(),
            auth_revision: self.gateway.spec.router.catalog().accounts.revision(),
        })
    }

    pub(super) async fn change_accounts(self, change: AccountChange) -> Result<Done, Status> {
        self.change_catalog(CatalogChange::Account(change)).await?;
        // The header must cover the writes that other nodes have acknowledged.
        self.gateway.catch_up().await;
        Ok(Done { header: self.gateway.last_header() })
    }

    pub(super) async fn disable_logins(self) -> Result<Done, Status> {
        let spec = &self.gateway.spec;
        if spec.policy.has_users && !spec.router.catalog().accounts.is_enabled {
            return Err(FIXED_LOGINS);
        }
        self.change_accounts(AccountChange::Disable).await
    }

    /// Returns the password hash to store. If the request contains both a password and a hash, the password wins.
    async fn new_hash(
        self,
        password: String,
        hashed: &str,
        old: Option<PasswordHash>,
    ) -> Result<PasswordHash, Status> {
        if password.is_empty() && !hashed.is_empty() {
            return decode_hash(hashed).filter(PasswordHash::is_usable).ok_or_else(|| {
                let most = PASSWORD_COSTS.end();
                Status::invalid(format!(
                    "hashedPassword must be a hash of bcrypt in base64, of cost {most} at most"
                ))
            });
        }
        if password.len() > PASSWORD_BYTES {
            return Err(LONG_PASSWORD);
        }
        let spec = &self.gateway.spec;
        spec.router
            .context
            .passwords
            .hash(password, spec.password_cost, old)
            .await
            .ok_or(Status::TOO_MANY_REQUESTS)
    }

    pub(super) async fn add_user(self, request: UserAddRequest) -> Result<Done, Status> {
        let password = if request.options.is_some_and(|options| options.no_password) {
            None
        } else {
            Some(self.new_hash(request.password, &request.hashed_password, None).await?)
        };
        self.change_accounts(AccountChange::AddUser { user: request.name, password }).await
    }

    pub(super) async fn change_password(self, request: PasswordRequest) -> Result<Done, Status> {
        // As in etcd, no password matches after this change, although a user can be added with an empty password.
        let password = if request.password.is_empty() && request.hashed_password.is_empty() {
            PasswordHash::default()
        } else {
            let old = self.gateway.spec.router.catalog().accounts.password_of(&request.name).cloned();
            self.new_hash(request.password, &request.hashed_password, old).await?
        };
        self.change_accounts(AccountChange::SetPassword { user: request.name, password }).await
    }

    pub(super) async fn grant_permission(self, request: GrantPermissionRequest) -> Result<Done, Status> {
        let permission = permission(self.keys, &request.perm.ok_or(Status::PERMISSION_NOT_GIVEN)?);
        self.change_accounts(AccountChange::Grant { role: request.name, permission }).await
    }

    pub(super) async fn revoke_permission(self, request: RevokePermissionRequest) -> Result<Done, Status> {
        let RevokePermissionRequest { role, key, range_end } = request;
        let granted = permission(self.keys, &Permission { kind: 0, key, range_end });
        // Copy the bounds, so that the stored change does not keep the request's buffer alive.
        let [key, range_end] = [granted.key, granted.range_end].map(|bound| Bytes::copy_from_slice(&bound));
        self.change_accounts(AccountChange::Revoke { role, key, range_end }).await
    }

    fn roles_of(self, name: &str) -> Option<Vec<String>> {
        let router = &self.gateway.spec.router;
        let users = router.users().borrow().clone();
        Some(router.catalog().accounts.roles_of(name, users.get(name)?))
    }

    /// Every user may read its own roles.
    pub(super) async fn get_user(self, NameRequest { name }: NameRequest) -> Result<RolesResponse, Status> {
        self.require_newest(Need::Account(&name)).await?;
        let roles = self.roles_of(&name).ok_or(Status::USER_NOT_FOUND)?;
        Ok(RolesResponse { header: self.gateway.last_header(), roles })
    }

    /// Every user may read the permissions of its own roles.
    pub(super) async fn get_role(self, RoleRequest { role }: RoleRequest) -> Result<RoleGetResponse, Status> {
        self.require_newest(Need::Role(&role)).await?;
        let catalog = self.gateway.spec.router.catalog();
        let granted = catalog.accounts.roles.get(&role).ok_or(Status::ROLE_NOT_FOUND)?;
        let perm = if role == ROOT {
            vec![root_permission()]
        } else {
            granted.iter().filter_map(|granted| permission_at(self.keys, granted)).collect()
        };
        Ok(RoleGetResponse { header: self.gateway.last_header(), perm })
    }

    pub(super) async fn list_users(self) -> Result<UsersResponse, Status> {
        self.require_newest(Need::Administer).await?;
        let users = self.gateway.spec.router.users().borrow().keys().cloned().collect();
        Ok(UsersResponse { header: self.gateway.last_header(), users })
    }

    pub(super) async fn list_roles(self) -> Result<RolesResponse, Status> {
        self.require_newest(Need::Administer).await?;
        let roles = self.gateway.spec.router.catalog().accounts.roles.keys().cloned().collect();
        Ok(RolesResponse { header: self.gateway.last_header(), roles })
    }
}
