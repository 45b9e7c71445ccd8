//! Users who are revoked, one after the other, while they read a busy topic.

use std::time::Duration;

use serde_json::json;
use tokio::sync::oneshot;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::event_source::EventSource;
use super::limits;
use super::scene::{Actor, pass, user_token};
use super::situation::Situation;
use super::topics::{self, position, text};

const TOPIC: &str = "secrets";

/// Before the next user.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) fn start(mut caller: Caller) -> Actor<()> {
    Actor::start(|stop| async move {
        topics::create(&mut caller, TOPIC, None).await;
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            revoke(&mut caller, &format!("revoked-{number}")).await;
            pass(PAUSE).await;
        }
    })
}

/// The user is refused in the end, and never gets a message that was published after the revocation.
async fn revoke(caller: &mut Caller, user: &str) {
    let (journal, (is_live, live)) = (caller.scene.journal.clone(), oneshot::channel());
    let mut reader = caller.fork();
    reader.token = Some(user_token(user));
    let revoke = async {
        live.await.ok()?;
        limits::insist_on_revocation(caller, &Call::post("/revocations", &json!({ "subject": user }))).await;
        let secret = Call::post(&format!("/topics/{TOPIC}"), &json!({ "value": user }));
        Some(text(&caller.insist(&secret, &[201]).await.json()["id"]))
    };
    let (secret, (last, was_told)) = tokio::join!(revoke, read_until_refused(reader, is_live));
    match secret {
        Some(id) if position(&id) <= last => journal.breach(Breach::SentToRevoked { user: user.to_owned(), id }),
        Some(_) => journal.count_if(was_told, Situation::RevokedWhileReading),
        None => journal.breach(Breach::Unexpected(format!("{user} is refused before the revocation"))),
    }
}

/// Returns the position of the last message, and whether a stream said `repl.auth`.
async fn read_until_refused(reader: Caller, is_live: oneshot::Sender<()>) -> (u64, bool) {
    let mut source = EventSource::new(reader, &format!("/sse?topic={TOPIC}&match={}", topics::PATTERN));
    let (mut is_live, mut last, mut was_told) = (Some(is_live), 0, false);
    while let Ok(event) = source.next().await {
        is_live.take().map(|is_live| is_live.send(()));
        was_told |= event.kind == "repl.auth";
        if event.kind == "message" {
            last = position(&event.id);
        }
    }
    (last, was_told)
}
