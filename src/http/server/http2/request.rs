//! Handles one HTTP/2 request in a task of its own.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::body::Body;
use axum::http::header::{ACCEPT, CONTENT_LENGTH, DATE};
use axum::http::{HeaderValue, Request, Response, StatusCode, Version, response};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http_body::Body as _;
use http_body_util::BodyExt;
use tokio::sync::oneshot;

use super::body::RequestBody;
use super::responder::{Data, Responder};
use super::shared::SharedConnection;
use super::{Client, Io, STREAMS_MAX, headers};
use crate::domain::Timestamp;
use crate::http::limits::{HTTP2_TASK_BYTES, Remote, request_bytes};
use crate::http::server::budget::{Budget, Permitted};
use crate::http::server::sse_writer::{SseWriter, Transport};
use crate::http::server::{Authorized, CloseReason, Server, Service, ServiceResponse};

/// The most request tasks for one connection. `h2` stops counting a request when the client resets it, but its task may
/// still be running.
const TASKS_MAX: usize = 2 * STREAMS_MAX as usize;

/// The result of [`spawn`].
pub(super) enum Spawned {
    /// The connection's task has to run the future, if the request has a body.
    Accepted(Option<BoxFuture<'static, ()>>),
    /// The request wasn't handled, and its refusal is queued.
    Refused,
}

pub(super) fn spawn<S: Service, I: Io>(
    request: Request<RecvStream>,
    mut respond: SendResponse<Data>,
    connection: &Arc<SharedConnection<I>>,
    client: &Client<'_, S>,
) -> Spawned {
    if connection.responses_in_flight() >= TASKS_MAX {
        respond.send_reset(Reason::REFUSED_STREAM);
        return Spawned::Refused;
    }

    let (mut head, stream) = request.into_parts();
    head.headers = match headers::limit_count(head.headers) {
        Some(headers) => headers,
        None => {
            reject_headers(respond);
            return Spawned::Refused;
        }
    };

    let remote = client.remote;
    let request = Request::from_parts(head, ());
    let charge = Arc::new(client.budget.open_charge());
    if !charge.raise_to(request_bytes(&request)) {
        refuse(respond, remote, client.server);
        return Spawned::Refused;
    }

    let (mut head, ()) = request.into_parts();
    let undecided = client.budget.begin_request();
    let in_flight = client.state.begin_request(Version::HTTP_2);
    let server = Arc::clone(client.server);
    server.attach_client_info(&mut head, remote, &client.admission, &client.budget);

    // Publishes and Raft must not queue behind thousands of reconnecting streams, or behind a flood of requests without
    // permission.
    let is_stream = head.headers.get(ACCEPT).is_some_and(|accept| accept == "text/event-stream");
    let is_known = client.budget.permitted() > Permitted::Nothing;
    let runtime = if is_stream || !is_known { &client.server.stream_runtime } else { &client.server.request_runtime };

    let (body, first_body_read, response_end, receiving) = if stream.is_end_stream() {
        (Body::empty(), None, None, None)
    } else {
        let (mut body, receiver) = RequestBody::new(&head.headers, stream, &charge);
        let first_body_read = body.continue_signal(&head.headers);
        let (response_end, response) = oneshot::channel();
        (Body::new(body), first_body_read, Some(response_end), Some(receiver.run(response).boxed()))
    };

    let request = Request::from_parts(head, body);
    let connection = Arc::clone(connection);
    let budget = Arc::clone(&client.budget);
    let handle = async move {
        let response = tokio::select! {
            biased;
            () = until_reset(&mut respond, first_body_read) => return,
            response = server.service.handle(request) => response,
        };

        let (status, extensions) = match &response {
            ServiceResponse::Complete(response) => (response.status(), response.extensions()),
            ServiceResponse::Stream(response) => (response.status(), response.extensions()),
        };
        if extensions.get::<Authorized>().is_some() {
            charge.release(Permitted::Request);
        } else if status.is_client_error() && !charge.raise_to(HTTP2_TASK_BYTES) {
            // The request was rejected after its body had been read. Nothing was done, so refusing it is safe.
            return refuse(respond, remote, &server);
        }
        drop(undecided);
        if response.needs_short_send_queue() {
            connection.state.request_short_send_queue();
        }

        // The head is only queued, so that it usually shares a write with the start of the body.
        let stall_timeout = server.limits.write_stall_timeout;
        match response {
            ServiceResponse::Complete(response) => {
                let (mut head, body) = response.into_parts();
                let is_head_only = body.is_end_stream();
                if let Some(length) = body.size_hint().exact()
                    && !is_head_only
                {
                    head.headers.entry(CONTENT_LENGTH).or_insert(length.into());
                }

                let Ok(stream) = respond.send_response(with_date(head), is_head_only) else { return };
                if is_head_only {
                    return connection.hold_until_flushed(charge);
                }
                let responder = Responder::new(stream, connection, stall_timeout, in_flight, response_end);
                // After an error, either the client has gone, or the response has already been reset.
                let _ = write_within_budget(body, &responder, &budget).await;
            }
            // The stream moves to a new, smaller task, since there may be thousands of mostly idle streams.
            ServiceResponse::Stream(response) => {
                let (head, events) = response.into_parts();
                let Ok(stream) = respond.send_response(with_date(head), false) else { return };
                let transport = Arc::new(Responder::new(stream, connection, stall_timeout, in_flight, response_end));
                let mut writer = SseWriter { transport, stream: events, abort: server.abort.clone() };
                server.tasks.spawn_on(async move { writer.run().await }, &server.stream_runtime);
            }
        }
    };
    client.server.tasks.spawn_on(handle, runtime);
    Spawned::Accepted(receiving)
}

/// Tells the client that the request had no effect, and may be sent again (RFC 9113, section 8.7).
fn refuse<S: Service>(mut respond: SendResponse<Data>, remote: Remote, server: &Server<S>) {
    respond.send_reset(Reason::REFUSED_STREAM);
    server.service.memory_limit_reached(remote);
}

/// Sends the empty response that `h2` itself sends if the headers are too large.
fn reject_headers(mut respond: SendResponse<Data>) {
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
    // Sending fails only if the client has reset the request.
    let _ = respond.send_response(response, true);
}

/// Waits until the client resets the request. Meanwhile, sends `100 Continue` when the route first reads the body, if the
/// client expects that.
async fn until_reset(respond: &mut SendResponse<Data>, first_body_read: Option<oneshot::Receiver<()>>) {
    if let Some(first_body_read) = first_body_read {
        tokio::select! {
            _ = poll_fn(|cx| respond.poll_reset(cx)) => return,
            Ok(()) = first_body_read => {}
        }
        let mut interim = Response::new(());
        *interim.status_mut() = StatusCode::CONTINUE;
        // Sending fails only if the client has reset the request, which the next poll detects.
        let _ = respond.send_informational(interim);
    }
    let _ = poll_fn(|cx| respond.poll_reset(cx)).await;
}

fn with_date(mut head: response::Parts) -> Response<()> {
    let now = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(Timestamp::now().as_millis()));
    head.headers.insert(DATE, HeaderValue::try_from(now).expect("a date is ASCII"));
    Response::from_parts(head, ())
}

/// Writes a body unless it is cut first. A body of unknown length is a stream, which holds only one chunk.
async fn write_within_budget<I: Io>(
    body: Body,
    responder: &Responder<I>,
    budget: &Arc<Budget>,
) -> Result<(), CloseReason> {
    if body.size_hint().exact().is_none() {
        return write_body(body, responder).await;
    }

    let (body, cut) = budget.hold(body).await;
    tokio::select! {
        biased;
        written = write_body(body, responder) => written,
        _ = cut => {
            responder.reset(Reason::CANCEL);
            Err(CloseReason::Stalled)
        }
    }
}

async fn write_body<I: Io>(mut body: Body, responder: &Responder<I>) -> Result<(), CloseReason> {
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            closed = poll_fn(|cx| responder.poll_closed(cx)) => return Err(closed),
        };
        let Some(frame) = frame else { return responder.end().await };
        let Ok(frame) = frame else {
            responder.reset(Reason::INTERNAL_ERROR);
            return Ok(());
        };

        // No route sends trailers.
        let bytes = frame.into_data().unwrap_or_default();
        let is_last = body.is_end_stream();
        responder.write_chunk(bytes, is_last).await?;
        if is_last {
            return Ok(());
        }
    }
}
