//! Lets the fuzz targets reach the admission of requests.

use super::admission::admit;
use crate::logic::access::{Access, Principal, Rights, User};
use crate::messages::client::Request;

/// Returns whether a request of the user `name` with these permissions is admitted. Admission may change the request.
pub fn admit_request(request: &mut Request, name: &str, access: Access) -> bool {
    let rights = Rights::default()
        .with_users(&[(name.to_owned(), User { token: "digest".to_owned(), access })].into());
    admit(request, &Principal::User(rights.user(name).expect("the user was just added").clone()), &rights)
        .is_ok()
}
