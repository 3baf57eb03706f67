//! The busiest clients, for the web page.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;
use axum::{Extension, Json};

use super::{AppState, Refusal, unavailable};
use crate::logic::access::Principal;
use crate::node::monitoring::top::Busiest;

const ROWS: usize = 10;

/// Answers `/page/clients` with the output of `quorate top --json`.
pub(super) async fn top(
    State(state): State<Arc<AppState>>,
    Extension(principal): Extension<Principal>,
) -> Result<impl IntoResponse, Refusal> {
    if !state.is_administrator(&principal) {
        return Err((StatusCode::FORBIDDEN, "Only administrators may see the clients.\n".to_owned()));
    }
    let busiest = Busiest::ask(&state.client, ROWS).await.map_err(unavailable)?;
    Ok(([(CACHE_CONTROL, "no-store")], Json(busiest.json())))
}
