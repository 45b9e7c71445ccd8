//! Member lists that streams share, and streams that resume with the changes only.

use std::collections::HashMap;
use std::io::Read;
use std::ops::Range;

use flate2::read::GzDecoder;
use serde_json::json;

use super::presence::{ids, open, presence, with_room};
use super::*;
use crate::diagnosis::POLL_SERIES;

/// Adds members to `room`, each of whom takes 300 bytes in its list. They stay as long as the returned streams.
async fn join(api: &Api, numbers: Range<usize>) -> Vec<Body> {
    let (mut watcher, _) = open(api, "/sse?presence=room").await;
    let mut streams = Vec::new();
    for number in numbers.clone() {
        streams.push(api.get_raw(&format!("/sse?topic=room&as={number:0255}"), None).await.into_body());
    }
    read_until(&mut watcher, &format!("{:0255}", numbers.end - 1)).await;
    streams
}

async fn first_events(api: &Api, query: &str) -> Vec<Value> {
    presence(&open(api, &format!("/sse?{query}")).await.1)
}

fn listed(text: &str) -> usize {
    ids(&presence(text)[0]["members"]).len()
}

#[tokio::test]
async fn streams_share_the_buffers_of_a_member_list_even_if_presence_changes_in_another_topic() {
    let api = with_room().await;
    api.post("/topics", r#"{"name":"other","presence":true}"#).await;
    let _members = join(&api, 0..100).await;
    let read = async |query: &str| {
        let request = request(Method::GET, &format!("/sse?presence=room&wait=0s{query}"), "");
        let mut body = api.respond(with_headers(request, &[("accept-encoding", "gzip")])).await.into_body();
        let mut pieces = Vec::new();
        while let Some(frame) = body.frame().await {
            pieces.push(frame.expect("no error").into_data().expect("data"));
        }
        pieces
    };
    let first = read("").await;
    let (mut ada, _) = open(&api, "/sse?topic=other&presence=other&as=ada").await;
    while api.get("/topics/other/presence").await.at("/count") != 1 {
        next(&mut ada).await;
    }
    let second = read("").await;
    let own = second.iter().filter(|piece| first.iter().all(|other| other.as_ptr() != piece.as_ptr()));
    assert!(own.map(Bytes::len).sum::<usize>() < 1_000);
    assert_eq!(listed(&String::from_utf8_lossy(&second.concat())), 100);

    let _newcomer = join(&api, 100..101).await;
    let mut inflated = String::new();
    GzDecoder::new(&*read("&compress=gzip").await.concat()).read_to_string(&mut inflated).expect("gzip");
    assert_eq!(listed(&inflated), 101);
}

#[tokio::test]
async fn successive_versions_of_a_member_list_share_most_of_their_memory() {
    let api = with_room().await;
    let mut members = join(&api, 10..1_500).await;
    let mut pieces_by_address = HashMap::new();
    let mut sent_bytes = 0;

    // Each newcomer is near the start of the list, and shifts the rest of it.
    for newcomer in 0..10 {
        members.extend(join(&api, newcomer..newcomer + 1).await);
        let mut body = api.get_raw("/sse?presence=room&wait=0s", None).await.into_body();
        let mut text = Vec::new();
        while let Some(frame) = body.frame().await {
            let piece = frame.expect("no error").into_data().expect("data");
            text.extend_from_slice(&piece);
            pieces_by_address.insert(piece.as_ptr(), piece);
        }
        assert_eq!(listed(&String::from_utf8_lossy(&text)), members.len());
        sent_bytes += text.len();
    }

    let held_bytes: usize = pieces_by_address.values().map(Bytes::len).sum();
    assert!(held_bytes < sent_bytes * 2 / 3, "{held_bytes} of {sent_bytes}");
}

#[tokio::test]
async fn a_member_list_is_not_truncated_by_a_shutdown() {
    let api = with_room().await;
    let _members = join(&api, 0..100).await;
    let mut body = api.get_raw("/sse?presence=room", None).await.into_body();
    let begun = read_until(&mut body, "members").await;
    api.app().stop.cancel();
    let rest = read_to_end(body).await;
    assert!(rest.ends_with("]}\n\n"));
    assert_eq!(listed(&(begun + &rest)), 100);
}

#[tokio::test]
async fn a_stream_that_resumes_with_a_known_member_list_version_gets_only_the_changes() {
    let api = with_room().await;
    let _first = join(&api, 0..1).await;
    let cursor = api.app().node.cursor();
    let version = api.get("/topics/room/presence").await.at("/version");
    let resume = format!("presence=room&presenceVersions={version}&after={cursor}");
    assert_eq!(first_events(&api, &resume).await, Vec::<Value>::new());

    let _second = join(&api, 1..2).await;
    let both = format!("presence=unknown&presence=room&presenceVersions=.{version}&after={cursor}");
    let [change, list] = first_events(&api, &both).await.try_into().expect("two events");
    assert_eq!(ids(&change["joined"]), [format!("{:0255}", 1)]);
    assert_eq!((&list["topic"], &list["members"]), (&json!("unknown"), &json!([])));
    assert!(list["version"].as_u64() >= change["version"].as_u64());

    for unusable in [
        format!("{version}"),
        format!("{version}&after=00000000-0&lastEventId={cursor}"),
        format!("{version}&after={cursor}&lastEventId=00000000-0"),
        format!("999&after={cursor}"),
        format!("x&after={cursor}"),
    ] {
        let events = first_events(&api, &format!("presence=room&presenceVersions={unusable}")).await;
        assert_eq!(ids(&events[0]["members"]).len(), 2, "{unusable}");
    }

    let _too_many = join(&api, 2..250).await;
    assert_eq!(ids(&first_events(&api, &resume).await[0]["members"]).len(), 250);
}

#[tokio::test]
async fn no_member_list_version_that_a_client_claims_reveals_the_members_of_a_deleted_topic() {
    let api = with_room().await;
    let earlier = join(&api, 0..1).await;
    api.delete("/topics/room").await;
    drop(earlier);
    api.post("/topics", r#"{"name":"room","presence":true}"#).await;
    let recreated = api.get("/topics/room/presence").await.at("/version").as_u64().expect("a version");
    let _later = join(&api, 1..2).await;

    let resume = format!("presence=room&after={}", api.app().node.cursor());
    let series = POLL_SERIES.start;
    for version in 0..=recreated {
        for claim in [format!("presenceVersions={version}"), format!("wait=0s&poll={series}.{version}.0")] {
            let [event] = first_events(&api, &format!("{resume}&{claim}")).await.try_into().expect("one event");
            let is_change = version == recreated || event["members"].is_null();
            assert_eq!(ids(&event[if is_change { "joined" } else { "members" }]), [format!("{:0255}", 1)], "{claim}");
        }
    }
}
