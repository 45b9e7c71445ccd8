//! Answers, one after the other: a writer publishes the pieces, and a reader fetches them as a raw stream.

use std::time::Duration;

use serde_json::json;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::event_source::{Break, EventSource};
use super::scene::{Actor, pass};
use super::situation::Situation;
use super::topics;
use super::world::Protocol;

const PIECES: usize = 20;
const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn start(mut caller: Caller) -> Actor<()> {
    Actor::start(|stop| async move {
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let (topic, reader) = (format!("answers:{number}"), caller.fork());
            let pieces: Vec<String> = (0..PIECES).map(|piece| format!("piece {piece}")).collect();
            topics::create(&mut caller, &topic, None).await;
            let ((), read) = tokio::join!(write(&mut caller, &topic, &pieces), read(reader, &topic));
            if read != pieces {
                caller.scene.journal.breach(Breach::WrongAnswer { topic: topic.clone(), pieces: read });
            }
            caller.insist(&Call::delete(&format!("/topics/{topic}")), &[204, 404]).await;
        }
    })
}

async fn write(caller: &mut Caller, topic: &str, pieces: &[String]) {
    for (index, piece) in pieces.iter().enumerate() {
        let call = Call::post(&format!("/topics/{topic}"), &json!({ "value": piece, "end": index + 1 == PIECES }));
        caller.insist(&call.header("idempotency-key", &index.to_string()), &[200, 201]).await;
        pass(PAUSE).await;
    }
}

/// Resumes until a stream ends quietly, or says that the rest is lost.
async fn read(mut caller: Caller, topic: &str) -> Vec<String> {
    // Over HTTP/1.0, a broken connection looks like the end.
    caller.protocol = caller.protocol.max(Protocol::Http11);
    let (mut source, mut pieces) = (EventSource::new(caller, &format!("/topics/{topic}/sse?format=raw")), Vec::new());
    loop {
        match source.next_or_break().await {
            Ok(event) if event.kind == "message" => pieces.push(event.data),
            Ok(event) if event.json()["error"]["code"] == "stream-interrupted" => source.leave(),
            Err(Break::Lost) => {}
            Ok(_) | Err(Break::Ended | Break::Refused(_)) => break,
        }
    }
    source.caller.scene.journal.count_if(source.streams > 1, Situation::RawStreamResumed);
    pieces
}
