//! Workload: users are revoked, one after another, while they read a busy topic.

use std::time::Duration;

use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::client::{Request, WorkloadClient};
use super::context::user_token;
use super::coverage::CoveragePoint;
use super::event_source::EventSource;
use super::limits;
use super::topics::{self, position, text};
use super::violation::Violation;
use super::worker::Worker;

const TOPIC: &str = "secrets";

/// The pause before the workload connects and revokes its next user.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) fn start(mut client: WorkloadClient) -> Worker<()> {
    Worker::start(|stop| async move {
        topics::create(&mut client, TOPIC, None).await;
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            revoke(&mut client, &format!("revoked-{number}")).await;
            sleep(PAUSE).await;
        }
    })
}

/// Checks that the user is eventually refused, and never gets a message that was published after the revocation.
async fn revoke(client: &mut WorkloadClient, user: &str) {
    let recorder = client.context.recorder.clone();
    let (is_live, live) = oneshot::channel();
    let mut reader = client.fork();
    reader.token = Some(user_token(user));

    let revoke = async {
        live.await.ok()?;
        limits::revoke_with_retries(client, &Request::post("/revocations", &json!({ "subject": user }))).await;
        let secret = Request::post(&format!("/topics/{TOPIC}"), &json!({ "value": user }));
        Some(text(&client.retry_until_status(&secret, &[201]).await.json()["id"]))
    };
    let (secret, (last, was_told)) = tokio::join!(revoke, read_until_refused(reader, is_live));

    match secret {
        Some(id) if position(&id) <= last => recorder.report(Violation::SentToRevoked { user: user.to_owned(), id }),
        Some(_) => recorder.cover_if(was_told, CoveragePoint::RevokedWhileReading),
        None => recorder.report(Violation::UnexpectedResponse(format!("{user} is refused before the revocation"))),
    }
}

/// Reads until the stream is refused. Returns the last message's position, and whether a `repl.auth` event arrived.
async fn read_until_refused(reader: WorkloadClient, is_live: oneshot::Sender<()>) -> (u64, bool) {
    let mut source = EventSource::new(reader, &format!("/sse?topic={TOPIC}&match={}", topics::PATTERN));
    let mut is_live = Some(is_live);
    let mut last = 0;
    let mut was_told = false;
    while let Ok(event) = source.next().await {
        if let Some(is_live) = is_live.take() {
            let _ = is_live.send(());
        }
        if event.kind == "repl.auth" {
            was_told = true;
        }
        if event.kind == "message" {
            last = position(&event.id);
        }
    }
    (last, was_told)
}
