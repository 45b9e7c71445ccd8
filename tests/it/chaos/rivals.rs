//! Two writers of each answer, while topics keep hardly any idempotency keys: a topic must hold the pieces of only one.

use std::time::Duration;

use serde_json::{Value, json};

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::scene::{Actor, pass};
use super::situation::Situation;
use super::topics;
use crate::cluster::wait_until;

/// The `--key-max-total` of a world with rivals.
pub(super) const KEYS_MAX: u64 = 4;

const PIECES: usize = 12;
const PAUSE_MS_MAX: u64 = 200;

pub(super) async fn start(mut caller: Caller) -> Actor<()> {
    begin_format(&mut caller).await;
    Actor::start(|stop| async move {
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let topic = format!("rivals:{number}");
            topics::create(&mut caller, &topic, None).await;
            compete(&mut caller, &topic).await;
            caller.insist(&Call::delete(&format!("/topics/{topic}")), &[204, 404]).await;
        }
    })
}

/// Writes an answer until the format with its numbers has begun by itself, on all nodes.
async fn begin_format(caller: &mut Caller) {
    topics::create(caller, "rivals", None).await;
    let mut count = 0;
    for node in caller.scene.nodes.clone() {
        wait_until("topics remember their writers' numbers", async || {
            count += 1;
            caller.insist(&batch("rivals", count, &[json!(null)]), &[200, 201, 409]).await;
            let cluster = caller.call(&node, &Call::get("/cluster")).await.ok()?;
            (cluster.json()["format"]["version"].as_u64() >= Some(11)).then_some(())
        })
        .await;
    }
}

async fn compete(caller: &mut Caller, topic: &str) {
    let (shared, delay) = (caller.rng.usize(..PIECES / 2), caller.rng.u64(..3 * PAUSE_MS_MAX));
    let answer = |writer| (0..PIECES).map(move |at| json!(if at < shared { ("both", at) } else { (writer, at) }));
    let answers: [Vec<Value>; 2] = ["first", "second"].map(|writer| answer(writer).collect());
    let [mut first, mut second] = [caller.fork(), caller.fork()];
    let late = async {
        pass(Duration::from_millis(delay)).await;
        write(&mut second, topic, &answers[1]).await
    };
    let confirmed = <[usize; 2]>::from(tokio::join!(write(&mut first, topic, &answers[0]), late));

    let most = confirmed[0].max(confirmed[1]);
    let stored = loop {
        let page = caller.insist(&Call::get(&format!("/topics/{topic}/messages")), &[200, 404, 500]).await.json();
        let values = page["messages"].as_array().into_iter().flatten().map(|message| message["value"].clone());
        let values: Vec<Value> = values.collect();
        // This node may lag behind, or have a damaged disk.
        if values.len() >= most {
            break values;
        }
        pass(Duration::from_millis(PAUSE_MS_MAX)).await;
    };
    // A writer whose retry finds its keys forgotten can't tell its own pieces from the other's.
    let may_be_cut = first.unknown_outcomes + second.unknown_outcomes > 0;
    if !answers.iter().any(|answer| answer.starts_with(&stored)) || most < PIECES && !may_be_cut {
        let pieces = stored.iter().map(Value::to_string).collect();
        caller.scene.journal.breach(Breach::WrongAnswer { topic: topic.to_owned(), pieces });
    }
}

/// Returns how many pieces were confirmed before it lost.
async fn write(caller: &mut Caller, topic: &str, pieces: &[Value]) -> usize {
    let mut confirmed = 0;
    while confirmed < pieces.len() {
        let end = pieces.len().min(confirmed + caller.rng.usize(1..4));
        let response =
            caller.insist(&batch(topic, confirmed + 1, &pieces[confirmed..end]), &[200, 201, 409, 422]).await;
        if response.status > 201 {
            caller.scene.journal.count_if(response.status == 409, Situation::RivalRefusedWithoutKey);
            break;
        }
        confirmed = end;
        pass(Duration::from_millis(caller.rng.u64(..PAUSE_MS_MAX))).await;
    }
    confirmed
}

fn batch(topic: &str, first: usize, pieces: &[Value]) -> Call {
    let line = |(number, value)| json!({ "key": format!("piece-{number}"), "value": value }).to_string();
    let lines: Vec<String> = (first..).zip(pieces).map(line).collect();
    Call::post_as(&format!("/topics/{topic}?writerSeq={first}"), "application/x-ndjson", lines.join("\n"))
}
