//! Streams that are read directly, told to move to another node, or stopped, and the list of a node's streams.

use serde_json::json;
use serde_json::value::to_raw_value;

use super::*;
use crate::broker::{Cut, Encoding};
use crate::control::isolation::{Evacuation, StreamAction};
use crate::domain::{NodeId, Selection};
use crate::node::migration::MigrationScope;
use crate::node::stream::{ListStreams, StreamRequest};
use crate::node::{Start, Stream};

/// A node whose streams no heartbeat wakes.
async fn quiet_node() -> Node {
    node(|settings| settings.keep_alive = 10 * WAIT_TIMEOUT).await
}

fn open_at(node: &Node, format: Encoding, start: Start) -> Stream {
    let selection = Selection { topics: [topic()].into(), ..Selection::default() };
    node.open_stream(StreamRequest::new(selection, format, start)).expect("a stream")
}

/// A live stream that has nothing left to send.
async fn open(node: &Node, format: Encoding) -> Stream {
    let mut stream = open_at(node, format, Start::Now);
    next(&mut stream).await.expect("the stream reports that it is ready");
    stream
}

async fn next(stream: &mut Stream) -> Option<String> {
    let chunk = timeout(WAIT_TIMEOUT, stream.next_or_send(None)).await.expect("a chunk or the end in time")?;
    Some(String::from_utf8_lossy(chunk.as_ref()).into_owned())
}

async fn read_until(stream: &mut Stream, wanted: &str) -> String {
    let mut text = String::new();
    while !text.contains(wanted) {
        text += &next(stream).await.expect("the stream stays open");
    }
    text
}

/// Publishes a message, and checks that the stream gets it without being asked to move.
async fn assert_stays(node: &Node, stream: &mut Stream) {
    publish(node, "later", deadline()).await.expect("published");
    let text = read_until(stream, "later").await;
    assert!(!text.contains("repl.move"), "{text}");
}

/// Begins a migration that gives streams no time to move.
fn migrate(node: &Node, scope: MigrationScope) {
    node.inner.migrations.begin(vec!["http://other.example".to_owned()], scope, Duration::ZERO);
}

#[tokio::test]
async fn a_cut_off_node_asks_a_stream_to_move_at_once_and_only_once_before_it_closes_it() {
    use StreamAction::{Ask, Close, Keep};
    let node = quiet_node().await;
    let mut stream = open(&node, Encoding::Value).await;
    let evacuate = |members, others| migrate(&node, MigrationScope::Isolated(Evacuation { members, others }));

    // The stream is already waiting for messages when the node decides.
    let (asked, ()) = tokio::join!(biased; next(&mut stream), async { evacuate(Keep, Ask) });
    assert!(asked.expect("an event").starts_with("event: repl.move\n"));

    // This decision changes something only for presence members.
    evacuate(Ask, Ask);
    assert_stays(&node, &mut stream).await;

    evacuate(Close, Close);
    assert!(next(&mut stream).await.expect("an event").starts_with("event: repl.move\n"));
    assert_eq!(next(&mut stream).await, None);
}

#[tokio::test]
async fn a_raw_stream_stays_open_when_its_node_is_cut_off_or_rebalanced() {
    let node = quiet_node().await;
    let mut stream = open(&node, Encoding::Raw).await;
    let close_all = Evacuation { members: StreamAction::Close, others: StreamAction::Close };
    for scope in [MigrationScope::Isolated(close_all), MigrationScope::Surplus { count: 1, max_generation: None }] {
        migrate(&node, scope);
        assert_stays(&node, &mut stream).await;
    }
}

#[tokio::test]
async fn a_raw_stream_returns_a_split_event_before_the_message_that_follows_it_on_the_same_page() {
    let node = quiet_node().await;
    let part = |text: &str, part: &str| {
        let headers = to_raw_value(&json!({ "repl.part": part })).expect("JSON");
        NewMessage { headers: Headers::from_raw(&headers).expect("headers"), ..message(text) }
    };
    let messages = vec![part("ear", "1/2"), part("lier", "2/2"), message("later")];
    node.publish(topic(), messages, None, deadline()).await.expect("published");

    let text = read_until(&mut open_at(&node, Encoding::Raw, Start::Earliest), "later").await;
    let data: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("data: ")).collect();
    assert_eq!(data, ["earlier", "later"]);
}

#[tokio::test]
async fn a_raw_stream_that_is_stopped_reports_one_error_unless_it_has_sent_the_final_message() {
    let node = quiet_node().await;
    let mut unfinished = open(&node, Encoding::Raw).await;
    let mut finished = open(&node, Encoding::Raw).await;
    let last = message("last").closing_topic();
    node.publish(topic(), vec![last], None, deadline()).await.expect("published");
    read_until(&mut finished, "last").await;

    let error = unfinished.final_chunk(&Cut::Stopping).expect("an event");
    assert!(String::from_utf8_lossy(error.as_ref()).contains("event: error\n"));
    assert!(unfinished.final_chunk(&Cut::Stopping).is_none());
    assert!(finished.final_chunk(&Cut::Stopping).is_none());
}

#[tokio::test]
async fn a_node_lists_no_streams_for_a_page_of_later_nodes_or_a_query_about_another_node() {
    let node = quiet_node().await;
    let _stream = open(&node, Encoding::Value).await;
    let own = node.consensus().node();
    let later = NodeId::new(own.get() + 1);

    for (after, only, count) in [(own, None, 1), (own, Some(own), 1), (later, None, 0), (own, Some(later), 0)] {
        let list = ListStreams { after: (after, 0), limit: 10, node: only, user: None, topic: None, slow_only: false };
        assert_eq!(node.local_streams(&list).await.len(), count, "{list:?}");
    }
}
