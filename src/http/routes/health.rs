//! Health checks: whether to restart this node, and whether to send it traffic.

use std::sync::Arc;

use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

use crate::http::body::Json;
use crate::http::{App, Problem};

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Health {
    status: &'static str,
}

/// Check whether the process is alive
///
/// Succeeds even without a leader or with a full disk: a restart would fix neither.
#[utoipa::path(get, path = "/livez", operation_id = "live", tag = "operations",
    responses((status = 200, description = "The process is alive", body = Health)))]
pub(crate) async fn live() -> Json<Health> {
    Json(Health { status: "alive" })
}

/// Check whether the node can serve
///
/// A node is ready once it has caught up with the cluster and is in contact with a leader that can commit writes. After
/// a start, a node that is meant to be a voter isn't ready until it has become a voter. If the other voters are a ready
/// majority, it also waits up to a minute until it reaches them and they reach it. During a rolling restart, you can
/// therefore stop the next node as soon as this check succeeds.
#[utoipa::path(get, path = "/readyz", operation_id = "ready", tag = "operations",
    responses((status = 200, description = "The node can serve", body = Health)))]
pub(crate) async fn ready(State(app): State<Arc<App>>) -> Result<Json<Health>, Problem> {
    app.node.probe()?;
    Ok(Json(Health { status: "ready" }))
}
