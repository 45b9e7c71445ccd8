//! Pages of history.

use super::*;

/// A topic of messages with these values, and other messages in between.
async fn with_values(values: std::ops::RangeInclusive<u32>) -> Api {
    let api = Api::with_topics(&["t", "other"]).await;
    for value in values {
        api.post("/topics/t", format!(r#"{{"value":{value}}}"#)).await;
        api.post("/topics/other", r#"{"value":"other"}"#).await;
    }
    api
}

fn values(page: &TestResponse) -> Vec<u64> {
    let messages = page.at("/messages");
    messages.as_array().expect("messages").iter().filter_map(|message| message["value"].as_u64()).collect()
}

/// Follows `next` from page to page.
async fn read_all(api: &Api, query: &str, cursor: &str) -> Vec<Vec<u64>> {
    let mut pages = Vec::new();
    let mut next = String::new();
    loop {
        let page = api.get(&format!("/topics/t/messages?{query}{next}")).await;
        pages.push(values(&page));
        match page.at("/next") {
            Value::String(id) => next = format!("&{cursor}={id}"),
            _ => return pages,
        }
    }
}

#[tokio::test]
async fn history_can_be_paginated_forwards_and_backwards() {
    let api = with_values(1..=5).await;
    assert_eq!(read_all(&api, "", "after").await, [vec![1, 2, 3, 4, 5]]);
    assert_eq!(read_all(&api, "limit=2", "after").await, [vec![1, 2], vec![3, 4], vec![5]]);
    assert_eq!(read_all(&api, "limit=5", "after").await, [vec![1, 2, 3, 4, 5]], "a full last page has no next one");
    assert_eq!(read_all(&api, "limit=2&reverse=true", "before").await, [vec![5, 4], vec![3, 2], vec![1]]);
}

#[tokio::test]
async fn a_page_can_start_and_end_at_any_cursor() {
    let api = with_values(1..=5).await;
    let page = api.get("/topics/t/messages").await;
    let [second, fourth] =
        ["/messages/1/id", "/messages/3/id"].map(|id| page.at(id).as_str().expect("an id").to_owned());
    let between = api.get(&format!("/topics/t/messages?after={second}&before={fourth}")).await;
    assert_eq!(values(&between), [3]);
    assert_eq!(values(&api.get(&format!("/topics/t/messages?before={second}")).await), [1]);
}

#[tokio::test]
async fn a_cursor_from_another_epoch_or_ahead_of_the_cluster_is_rejected() {
    let api = with_values(1..=1).await;
    let ahead = format!("{}-4", api.app().node.epoch());
    for parameter in ["after", "before"] {
        for cursor in ["zzzzzzzz-1", &ahead] {
            let response = api.get(&format!("/topics/t/messages?{parameter}={cursor}")).await;
            assert_eq!((response.status.as_u16(), response.code().as_str()), (410, "foreign-cursor"));
        }
        let response = api.get(&format!("/topics/t/messages?{parameter}=1")).await;
        assert_eq!(response.code(), "invalid-cursor");
    }
}

#[tokio::test]
async fn a_gaps_first_available_cursor_is_accepted_even_if_no_message_is_left() {
    let api = with_values(1..=1).await;
    api.patch("/topics/t", r#"{"retention":{"maxMessages":0}}"#).await;
    let epoch = api.app().node.epoch();
    let mut stream = api.get_raw(&format!("/topics/t/sse?after={epoch}-0"), None).await.into_body();
    assert!(read_until(&mut stream, "retention").await.contains(&format!(r#""firstAvailable":"{epoch}-3""#)));

    assert_eq!(api.get(&format!("/topics/t/messages?after={epoch}-3")).await.status, StatusCode::OK);
}

#[tokio::test]
async fn a_history_page_is_capped_at_4_mib_and_the_next_page_has_the_rest() {
    let api = Api::with_topics(&["t"]).await;
    let line = format!("{{\"value\":\"{}\"}}\n", "x".repeat(60_000));
    for _ in 0..2 {
        assert_eq!(api.post_lines("/topics/t", line.repeat(60)).await.status, StatusCode::CREATED);
    }
    let first = api.get("/topics/t/messages?limit=1000").await;
    assert!(first.body.len() <= 4 * 1024 * 1024 + 64, "{} bytes", first.body.len());
    let next = first.at("/next").as_str().expect("a next page").to_owned();
    let second = api.get(&format!("/topics/t/messages?limit=1000&after={next}")).await;
    let count = |page: &TestResponse| page.at("/messages").as_array().map_or(0, Vec::len);
    assert_eq!((count(&first) + count(&second), second.at("/next")), (120, Value::Null));
}

#[tokio::test]
async fn invalid_query_parameters_are_rejected() {
    let api = with_values(1..=1).await;
    for query in ["limit=0", "limit=1001", "reverse=1", "reverse=true&reverse=true", "from=1", "after=x&after=y"] {
        assert_eq!(api.get(&format!("/topics/t/messages?{query}")).await.code(), "invalid-query", "{query}");
    }
}
