//! The webhook's routes on the admin socket.

use std::sync::Arc;

use axum::extract::State;

use crate::api::admin::{AnswerBody, SkipBody, StuckBody, WebhookBody};
use crate::domain::{Cursor, Position};
use crate::http::body::Json;
use crate::http::{App, Problem};
use crate::node::StuckDelivery;

pub(super) async fn status(State(app): State<Arc<App>>) -> Result<Json<WebhookBody>, Problem> {
    request_webhook_status(&app, None).await
}

/// Skips the message with this id if the webhook is stuck on it. Responds with the status from before the skip.
pub(super) async fn skip(
    State(app): State<Arc<App>>,
    Json(SkipBody { id }): Json<SkipBody>,
) -> Result<Json<WebhookBody>, Problem> {
    let id = Cursor::parse(&id).ok().filter(|id| id.epoch == app.node.epoch());
    request_webhook_status(&app, id.map(|id| id.position)).await
}

async fn request_webhook_status(app: &App, skip: Option<Position>) -> Result<Json<WebhookBody>, Problem> {
    let (node, status) = app.node.ask_webhook(skip).await?;
    let stuck = |StuckDelivery { position, topic }| StuckBody {
        id: Cursor { epoch: app.node.epoch(), position }.to_string(),
        topic: topic.map(|topic| topic.as_str().to_owned()),
    };
    Ok(Json(WebhookBody {
        node,
        on: status.is_on,
        lag_seconds: status.lag().as_secs(),
        delivered: status.delivered,
        last_answer: status.last_answer.map(|(at, text)| AnswerBody { at: at.to_string(), text }),
        stuck: status.stuck.map(stuck),
        saved: app.node.webhook_cursor().map(|cursor| cursor.to_string()),
    }))
}
