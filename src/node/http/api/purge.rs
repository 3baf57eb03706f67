//! Deletes a folder for the web page, which first asks how many keys that would remove.

use axum::Json;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::Call;
use super::error::Error;
use crate::client::{Range, Select};

impl Call {
    /// Answers `GET /page/purge` with the number of keys that a deletion would remove, and whether it would spare any.
    pub(super) async fn count_purge(self) -> Result<Response, Error> {
        let select = Select::from(self.range_to_purge()?);
        let moment = self.client.moment_of(&select.range).await?;
        let count = self.client.count_at(select.clone(), &moment).await?;
        let with_locks = self.client.including_locks().count_at(select, &moment).await?;
        Ok(Json(json!({"count": count, "has_locks": with_locks > count})).into_response())
    }

    /// Answers `DELETE /page/purge`.
    pub(super) async fn purge(self) -> Result<Response, Error> {
        self.check_writable()?;
        let deleted = self.client.delete_range(self.range_to_purge()?).await?;
        Ok(Json(json!({"deleted": deleted})).into_response())
    }

    fn range_to_purge(&self) -> Result<Range, Error> {
        self.parameters.allow(&["prefix"])?;
        let prefix = self.parameters.bytes("prefix").filter(|prefix| !prefix.is_empty());
        prefix.map(Range::prefix).ok_or_else(|| Error::usage("the prefix must not be empty"))
    }
}
