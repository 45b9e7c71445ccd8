//! Workload: two writers compete for each topic while nodes keep hardly any idempotency keys. A topic must hold the
//! chunks of only one writer.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::topics;
use super::violation::Violation;
use super::worker::Worker;

/// The `--key-max-total` of a scenario with competing writers.
pub(super) const KEYS_MAX: u64 = 4;

const CHUNKS: usize = 12;
const PAUSE_MS_MAX: u64 = 200;

pub(super) fn start(mut client: WorkloadClient) -> Worker<()> {
    Worker::start(|stop| async move {
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let topic = format!("contested:{number}");
            topics::create(&mut client, &topic, None).await;
            compete(&mut client, &topic).await;
            client.retry_until_status(&Request::delete(&format!("/topics/{topic}")), &[204, 404]).await;
        }
    })
}

/// Lets two writers publish to one topic. Their chunks are the same at first, and then differ. Checks that the topic
/// holds the chunks of only one writer.
async fn compete(client: &mut WorkloadClient, topic: &str) {
    let shared = client.rng.usize(..CHUNKS / 2);
    let delay = client.rng.u64(..3 * PAUSE_MS_MAX);
    let response = |writer| (0..CHUNKS).map(move |at| json!(if at < shared { ("both", at) } else { (writer, at) }));
    let responses: [Vec<Value>; 2] = ["first", "second"].map(|writer| response(writer).collect());

    let [mut first, mut second] = [client.fork(), client.fork()];
    let late = async {
        sleep(Duration::from_millis(delay)).await;
        write(&mut second, topic, &responses[1]).await
    };
    let confirmed = <[usize; 2]>::from(tokio::join!(write(&mut first, topic, &responses[0]), late));

    let confirmed_max = confirmed[0].max(confirmed[1]);
    let stored = loop {
        let request = Request::get(&format!("/topics/{topic}/messages"));
        let page = client.retry_until_status(&request, &[200, 404, 500]).await.json();
        let messages = page["messages"].as_array().into_iter().flatten();
        let values: Vec<Value> = messages.map(|message| message["value"].clone()).collect();
        // If the node has too few messages, it lags behind or has a damaged disk, so the loop reads again.
        if values.len() >= confirmed_max {
            break values;
        }
        sleep(Duration::from_millis(PAUSE_MS_MAX)).await;
    };

    // If the topic has forgotten the idempotency keys of a retry, the writer can't tell its own chunks from those of
    // the other writer. It then gives up, and the topic may be incomplete.
    let may_be_truncated = first.unknown_outcomes + second.unknown_outcomes > 0;
    let is_from_one_writer = responses.iter().any(|response| response.starts_with(&stored));
    if !is_from_one_writer || (confirmed_max < CHUNKS && !may_be_truncated) {
        let chunks = stored.iter().map(Value::to_string).collect();
        client.context.recorder.report(Violation::WrongChunks { topic: topic.to_owned(), chunks });
    }
}

/// Publishes the chunks in small batches. Returns how many were acknowledged before the writer finished or lost.
async fn write(client: &mut WorkloadClient, topic: &str, chunks: &[Value]) -> usize {
    let mut confirmed = 0;
    while confirmed < chunks.len() {
        let end = chunks.len().min(confirmed + client.rng.usize(1..4));
        let request = batch(topic, confirmed + 1, &chunks[confirmed..end]);
        let response = client.retry_until_status(&request, &[200, 201, 409, 422]).await;
        if response.status > 201 {
            client.context.recorder.cover_if(response.status == 409, CoveragePoint::CompetingWriterRefusedWithoutKey);
            break;
        }

        confirmed = end;
        sleep(Duration::from_millis(client.rng.u64(..PAUSE_MS_MAX))).await;
    }
    confirmed
}

fn batch(topic: &str, first: usize, chunks: &[Value]) -> Request {
    let line = |(number, value)| json!({ "key": format!("chunk-{number}"), "value": value }).to_string();
    let lines: Vec<String> = (first..).zip(chunks).map(line).collect();
    Request::post_with_type(&format!("/topics/{topic}?writerSeq={first}"), "application/x-ndjson", lines.join("\n"))
}
