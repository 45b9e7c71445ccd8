//! The admin socket: a Unix socket, protected by file permissions and unreachable from a browser.
//!
//! Bodies and errors are the same as on the clients' port. Any node accepts any command, and forwards it if the
//! leader has to carry it out.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::header::{CONNECTION, CONTENT_LENGTH};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{delete, get, post};
use axum::{Extension, Router};
use futures_util::stream;
use tokio::net::UnixListener;
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{cluster, health, metrics_page, revocations, webhook};
use crate::api::admin::{
    DifferenceBody, DigestBody, KeepBody, MISSING_MESSAGES, RECENT, RebalanceBody, RebalancedNode, TransferBody,
    VerificationBody,
};
use crate::api::cluster::FormatBody;
use crate::domain::{NodeId, Position};
use crate::http::access::Caller;
use crate::http::body::Json;
use crate::http::query::{FromParameters, Parameters, QueryString};
use crate::http::{Api, App, ErrorCode, Problem};
use crate::node::{
    AdminCommand, AdminCommandError, AdminCommandRefused, Difference, JoinLog, KeepOutcome, Verification,
};
use crate::state::Digest;
use crate::text::with_causes;

/// This timeout allows for a membership change that is delayed by an election.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves the admin socket until `stop`.
pub(crate) async fn serve_admin(listener: UnixListener, api: Api, stop: CancellationToken) {
    let served = axum::serve(listener, routes(Arc::clone(api.app()))).with_graceful_shutdown(stop.cancelled_owned());
    if let Err(error) = served.await {
        warn!(error = &error as &dyn std::error::Error, "admin socket closed");
    }
}

/// Answers every command with the reasons why the node is still waiting for its cluster. Never completes.
pub(crate) async fn serve_admin_while_joining(listener: UnixListener, log: JoinLog) {
    let explain = async move || {
        let problem = Problem::new(ErrorCode::NotReady, "The node is waiting for its cluster.");
        ([(CONNECTION, "close")], problem.with("joinProblems", log.lines()))
    };
    // The result can be ignored, because `axum::serve` retries after errors and never returns one.
    let _ = axum::serve(listener, Router::new().fallback(explain)).await;
}

fn routes(app: Arc<App>) -> Router {
    Router::new()
        .route("/cluster", get(cluster::get))
        .route("/cluster/leader", post(transfer_leadership))
        .route("/cluster/verify", post(verify))
        .route("/cluster/format", post(upgrade_format))
        .route("/cluster/rebalance", post(rebalance))
        .route("/cluster/nodes/{node}", delete(remove))
        .route("/cluster/nodes/{node}/promote", post(promote))
        .route("/cluster/nodes/{node}/drain", post(drain))
        .route("/cluster/nodes/{node}/keep", post(keep_data))
        .route("/revocations", post(revocations::create).get(revocations::list).delete(revocations::lift))
        .route("/webhook", get(webhook::status))
        .route("/webhook/skip", post(webhook::skip))
        .route("/backup", get(backup))
        .route("/livez", get(health::live))
        .route("/readyz", get(health::ready))
        .route("/metrics", get(metrics_page::page))
        .fallback(async |uri: Uri| Problem::route_not_found(&uri, "See `repl cluster --help` for the commands."))
        .method_not_allowed_fallback(async || Problem::new(ErrorCode::MethodNotAllowed, "See the Allow header."))
        // No token is needed, because the socket's file permissions already restrict who can connect.
        .layer(Extension(Caller::Unrestricted))
        .with_state(app)
}

#[derive(Debug)]
struct RemoveQuery {
    force: bool,
}

impl FromParameters for RemoveQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        Ok(Self { force: parameters.take_parsed("force", "`true` or `false`")?.unwrap_or(false) })
    }
}

impl From<Verification> for VerificationBody {
    fn from(Verification { entry, nodes, difference }: Verification) -> Self {
        let equal = difference.is_none() && nodes.iter().all(|(_, digest)| digest.is_some());
        let digest = |(id, digest): (NodeId, Option<Digest>)| DigestBody {
            id,
            digest: digest.map(|digest| format!("{:016x}", digest.get())),
        };
        let difference = difference.map(|Difference { nodes, topic, position }| DifferenceBody {
            nodes,
            topic: topic.map(|topic| topic.as_str().to_owned()),
            position: position.map(Position::get),
        });
        Self { entry: entry.get(), nodes: nodes.into_iter().map(digest).collect(), equal, difference }
    }
}

async fn verify(State(app): State<Arc<App>>) -> Result<Json<VerificationBody>, Problem> {
    Ok(Json(app.node.verifier().compare_nodes(Instant::now() + COMMAND_TIMEOUT).await?.into()))
}

async fn keep_data(
    State(app): State<Arc<App>>,
    node: Result<Path<u64>, PathRejection>,
) -> Result<Json<KeepBody>, Problem> {
    let node = parse_node_id(node)?;
    if app.node.cluster().nodes.iter().all(|member| member.id != node) {
        return Err(AdminCommandRefused::UnknownNode { node }.into());
    }

    let outcome = app.node.keep_data_of(node, Instant::now() + COMMAND_TIMEOUT).await?;
    let KeepOutcome { replacing, unreached } = outcome.ok_or(AdminCommandError::Unreachable { node })?;
    Ok(Json(KeepBody { node, replacing, unreached }))
}

async fn upgrade_format(State(app): State<Arc<App>>) -> Result<Json<FormatBody>, Problem> {
    app.node.formats().wait_for_newest(Instant::now() + COMMAND_TIMEOUT).await?;
    Ok(Json(FormatBody::new(&app.node)))
}

async fn backup(State(app): State<Arc<App>>) -> Result<Response, Problem> {
    // Only operators can open this socket, so they are told the cause.
    let backup = app.node.backup().await.map_err(|error| {
        Problem::new(
            ErrorCode::Internal,
            format!("This node can't make a backup now: {}. Try another one.", with_causes(&error)),
        )
    })?;

    let bytes = backup.bytes;
    let missing_messages = backup.missing_messages;
    let recent = HeaderValue::from_static(if backup.is_recent { "true" } else { "false" });
    let chunks = stream::try_unfold(backup, async |mut backup| {
        backup.next_chunk().await.map(|chunk| (!chunk.is_empty()).then_some((chunk, backup)))
    });

    let mut response = Response::new(Body::from_stream(chunks));
    response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
    response.headers_mut().insert(MISSING_MESSAGES, missing_messages.into());
    response.headers_mut().insert(RECENT, recent);
    Ok(response)
}

async fn transfer_leadership(
    State(app): State<Arc<App>>,
    Json(TransferBody { to }): Json<TransferBody>,
) -> Result<StatusCode, Problem> {
    execute_command(&app, AdminCommand::TransferLeader { to }).await
}

async fn remove(
    State(app): State<Arc<App>>,
    node: Result<Path<u64>, PathRejection>,
    QueryString(RemoveQuery { force }): QueryString<RemoveQuery>,
) -> Result<StatusCode, Problem> {
    execute_command(&app, AdminCommand::Remove { node: parse_node_id(node)?, force }).await
}

async fn promote(State(app): State<Arc<App>>, node: Result<Path<u64>, PathRejection>) -> Result<StatusCode, Problem> {
    let node = parse_node_id(node)?;
    if app.node.is_ephemeral(node) {
        let detail = format!("Node {node} is ephemeral, and never votes. Add a node without --ephemeral.");
        return Err(Problem::new(ErrorCode::NotVoter, detail));
    }
    execute_command(&app, AdminCommand::Promote { node }).await
}

async fn drain(State(app): State<Arc<App>>, node: Result<Path<u64>, PathRejection>) -> Result<StatusCode, Problem> {
    execute_command(&app, AdminCommand::Drain { node: parse_node_id(node)? }).await?;
    Ok(StatusCode::ACCEPTED)
}

/// Moves SSE streams away from nodes that have more than their share.
async fn rebalance(State(app): State<Arc<App>>) -> Result<(StatusCode, Json<RebalanceBody>), Problem> {
    let answers = app.node.rebalance_cluster(Instant::now() + COMMAND_TIMEOUT).await?;
    let nodes = answers.into_iter().map(|(id, streams)| RebalancedNode { id, streams }).collect();
    Ok((StatusCode::ACCEPTED, Json(RebalanceBody { nodes })))
}

fn parse_node_id(node: Result<Path<u64>, PathRejection>) -> Result<NodeId, Problem> {
    let Path(id) =
        node.map_err(|_| Problem::new(ErrorCode::NodeNotFound, "The id of a node is a number; see /cluster."))?;
    Ok(NodeId::new(id))
}

async fn execute_command(app: &App, command: AdminCommand) -> Result<StatusCode, Problem> {
    app.node.execute_admin_command(command, Instant::now() + COMMAND_TIMEOUT).await?;
    Ok(StatusCode::NO_CONTENT)
}
