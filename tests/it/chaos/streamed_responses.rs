//! Workload: streamed responses. A writer publishes a response in chunks, and a reader fetches it as a raw stream.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::event_source::{Disconnect, EventSource};
use super::scenario::Protocol;
use super::topics;
use super::violation::Violation;
use super::worker::Worker;

const CHUNKS: usize = 20;
const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn start(mut client: WorkloadClient) -> Worker<()> {
    Worker::start(|stop| async move {
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let topic = format!("responses:{number}");
            let reader = client.fork();
            let chunks: Vec<String> = (0..CHUNKS).map(|chunk| format!("chunk {chunk}")).collect();
            topics::create(&mut client, &topic, None).await;

            let ((), read) = tokio::join!(write(&mut client, &topic, &chunks), read(reader, &topic));
            if read != chunks {
                client.context.recorder.report(Violation::WrongChunks { topic: topic.clone(), chunks: read });
            }
            client.retry_until_status(&Request::delete(&format!("/topics/{topic}")), &[204, 404]).await;
        }
    })
}

async fn write(client: &mut WorkloadClient, topic: &str, chunks: &[String]) {
    for (index, chunk) in chunks.iter().enumerate() {
        let request =
            Request::post(&format!("/topics/{topic}"), &json!({ "value": chunk, "end": index + 1 == CHUNKS }));
        client.retry_until_status(&request.header("idempotency-key", &index.to_string()), &[200, 201]).await;
        sleep(PAUSE).await;
    }
}

/// Reads the chunks, and resumes until the stream ends cleanly or reports that the rest is lost.
async fn read(mut client: WorkloadClient, topic: &str) -> Vec<String> {
    // This needs at least HTTP/1.1, because over HTTP/1.0 a broken connection looks like the end of the response.
    client.protocol = client.protocol.max(Protocol::Http11);
    let mut source = EventSource::new(client, &format!("/topics/{topic}/sse?format=raw"));
    let mut chunks = Vec::new();
    loop {
        match source.next_or_disconnect().await {
            Ok(event) if event.kind == "message" => chunks.push(event.data),
            Ok(event) if event.json()["error"]["code"] == "stream-interrupted" => source.disconnect(),
            Err(Disconnect::Lost) => {}
            Ok(_) | Err(Disconnect::Ended | Disconnect::Refused(_)) => break,
        }
    }

    source.client.context.recorder.cover_if(source.streams > 1, CoveragePoint::RawStreamResumed);
    chunks
}
