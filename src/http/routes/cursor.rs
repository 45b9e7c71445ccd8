//! `GET /cursor`: the cursor (resume token) of the newest message.

use std::sync::Arc;

use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

use super::history::CursorText;
use crate::http::App;
use crate::http::access::AnyPermission;
use crate::http::body::Json;

/// Where a stream can start.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CurrentCursor {
    #[schema(value_type = CursorText)]
    cursor: String,
}

/// Get the current cursor
///
/// Use this endpoint for a page that shows data from your own database, followed by live changes. Get a cursor, *then*
/// read the database, and start the stream `after` the cursor. Changes made in between appear in both the database and
/// the stream, and nothing is missing.
#[utoipa::path(get, path = "/cursor", operation_id = "getCursor", tag = "streams",
    responses((status = 200, description = "The cursor of the newest message on this node", body = CurrentCursor)))]
pub(crate) async fn get(State(app): State<Arc<App>>, _: AnyPermission) -> Json<CurrentCursor> {
    Json(CurrentCursor { cursor: app.node.cursor().to_string() })
}
