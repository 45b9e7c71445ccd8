//! Publishing.

use serde_json::json;

use super::*;

/// Publishes with an `Idempotency-Key`.
async fn keyed(api: &Api, key: &'static str, body: &'static str) -> TestResponse {
    let request = with_headers(json(Method::POST, "/topics/t", body), &[("idempotency-key", key)]);
    api.send(request).await
}

#[tokio::test]
async fn a_publish_returns_the_stored_message() {
    let api = Api::with_topics(&["t"]).await;
    let body = "{ \"value\" : {\"b\": 1.00, \"a\": \"\\u00e4\\/\", \"a\": 12345678901234567890123},\n \
                \"headers\": {\"x\": \"y\"}, \"type\": \"paid\" }";
    let stored = api.post("/topics/t", body).await;
    assert_eq!(stored.status, StatusCode::CREATED);
    assert_eq!(stored.header("content-type"), "application/json");
    let value = r#""value":{"b":1.00,"a":"\u00e4\/","a":12345678901234567890123}"#;
    assert!(stored.text().contains(value), "stored as sent, except for whitespace: {}", stored.text());
    assert_eq!((stored.at("/seq"), stored.at("/headers/x"), stored.at("/type")), (1.into(), "y".into(), "paid".into()));

    let page = api.get("/topics/t/messages").await;
    let expected = format!("{{\"messages\":[{}]}}\n", stored.text().trim_end());
    assert_eq!(page.text(), expected, "the same bytes in history");
}

#[tokio::test]
async fn null_is_a_valid_value_and_a_missing_value_is_rejected() {
    let api = Api::with_topics(&["t"]).await;
    assert_eq!(api.post("/topics/t", r#"{"value":null,"headers":null,"type":null}"#).await.status, StatusCode::CREATED);
    let missing = api.post("/topics/t", "{}").await;
    assert_eq!(missing.code(), "invalid-body");
    assert!(missing.text().contains("Missing field `value`"), "{}", missing.text());
}

#[tokio::test]
async fn an_empty_array_means_no_headers() {
    let api = Api::with_topics(&["t"]).await;
    assert_eq!(api.post("/topics/t", r#"{"value":1,"headers":[]}"#).await.at("/headers"), json!({}));
    assert_eq!(api.post_lines("/messages", r#"{"topic":"t","value":1,"headers": [ ]}"#).await.code(), "");
    assert_eq!(api.post("/topics/t", r#"{"value":1,"headers":["a"]}"#).await.code(), "invalid-body");
}

#[tokio::test]
async fn the_error_for_a_body_in_another_encoding_names_the_encoding() {
    let api = Api::with_topics(&["t"]).await;
    for response in [
        api.post("/topics/t", &b"{\"value\":\"caf\xe9\"}"[..]).await,
        api.post("/topics", &b"{\"name\": \"caf\xe9\"}"[..]).await,
        api.post_lines("/messages", &b"{\"topic\":\"caf\xe9\",\"value\":1}"[..]).await,
    ] {
        assert_eq!(response.code(), "malformed-json");
        assert!(response.text().contains("Byte 14 is not valid UTF-8"), "{}", response.text());
    }
}

#[tokio::test]
async fn an_invalid_message_is_refused() {
    let api = Api::with_topics(&["t"]).await;
    let deep = format!(r#"{{"value":{}{}}}"#, "[".repeat(65), "]".repeat(65));
    for (body, code) in [
        ("", "malformed-json"),
        ("{\"value\":1}x", "malformed-json"),
        (r#"{"value":01}"#, "malformed-json"),
        (r#"[1]"#, "invalid-body"),
        (r#"1"#, "invalid-body"),
        (r#"{"value":1,"value":2}"#, "invalid-body"),
        (r#"{"value":1,"headers":{"a":1}}"#, "invalid-body"),
        (r#"{"value":1,"type":"a\nb"}"#, "invalid-body"),
        (r#"{"value":1,"type":"repl.gap"}"#, "invalid-body"),
        (r#"{"value":1,"type":""}"#, "invalid-body"),
        (r#"{"value":1,"key":""}"#, "invalid-key"),
        (&deep, "invalid-body"),
    ] {
        assert_eq!(api.post("/topics/t", body.to_owned()).await.code(), code, "{body}");
    }
    assert_eq!(api.post("/topics/t", &b"{\"value\":\"\xff\"}"[..]).await.code(), "malformed-json");
}

#[tokio::test]
async fn a_body_must_say_that_it_is_json() {
    let api = Api::with_topics(&["t"]).await;
    let send = async |headers: &[(&'static str, &'static str)]| {
        api.send(with_headers(request(Method::POST, "/topics/t", r#"{"value":1}"#), headers)).await.code()
    };
    assert_eq!(send(&[("content-type", "Application/JSON; charset=utf-8")]).await, "");
    assert_eq!(send(&[("content-type", "application/json"), ("content-encoding", "identity")]).await, "");
    for headers in [
        &[][..],
        &[("content-type", "text/plain")],
        &[("content-type", "application/x-www-form-urlencoded")],
        &[("content-type", "application/jsonp")],
        &[("content-type", "application/json"), ("content-encoding", "gzip")],
    ] {
        assert_eq!(send(headers).await, "unsupported-media-type", "{headers:?}");
    }
}

#[tokio::test]
async fn a_message_has_a_size_limit_with_or_without_content_length() {
    let api = Api::with_topics(&["t"]).await;
    let body = |bytes: usize| {
        let frame = r#"{"value":""}"#.len();
        format!(r#"{{"value":"{}"}}"#, "x".repeat(bytes - frame))
    };
    assert_eq!(api.post("/topics/t", body(64 * 1024)).await.status, StatusCode::CREATED);
    assert_eq!(api.post("/topics/t", body(64 * 1024 + 1)).await.code(), "too-large");

    let chunks =
        futures_util::stream::repeat_with(|| Ok::<_, std::convert::Infallible>(Bytes::from_static(&[b' '; 999])));
    let endless = api.post("/topics/t", Body::from_stream(chunks)).await;
    assert_eq!((endless.code().as_str(), endless.at("/maxBytes")), ("too-large", 65_536.into()));
}

#[tokio::test]
async fn a_retry_with_the_same_idempotency_key_returns_the_first_message() {
    let api = Api::with_topics(&["t"]).await;
    let first = keyed(&api, "k", r#"{"value":{"a":1}}"#).await;
    let repeat = keyed(&api, "k", r#"{ "value": {"a": 1} }"#).await;
    assert_eq!((first.status, repeat.status), (StatusCode::CREATED, StatusCode::OK));
    assert_eq!(first.text(), repeat.text());
    let other = keyed(&api, "k", r#"{"value":2}"#).await;
    assert_eq!((other.status.as_u16(), other.code().as_str()), (422, "key-reused"));
    assert_eq!(other.at("/line"), Value::Null, "only batch errors have a line number");

    let in_body = api.post("/topics/t", r#"{"value":{"a":1},"key":"k"}"#).await;
    assert_eq!(in_body.status, StatusCode::OK, "a key in the body is the same key");
    assert_eq!(keyed(&api, "\"k\"", r#"{"value":{"a":1}}"#).await.status, StatusCode::OK, "and so is a quoted one");
    for (quoted, bare) in [(r#""a\"b\\""#, r#"a"b\"#), (r#"""#, r#"""#)] {
        assert_eq!(keyed(&api, quoted, r#"{"value":3}"#).await.status, StatusCode::CREATED);
        assert_eq!(keyed(&api, bare, r#"{"value":3}"#).await.status, StatusCode::OK, "{quoted} is {bare}");
    }
    assert_eq!(keyed(&api, r#""""#, r#"{"value":1}"#).await.code(), "invalid-key");
    assert_eq!(keyed(&api, "k", r#"{"value":1,"key":"k"}"#).await.code(), "invalid-key");
    assert_eq!(keyed(&api, "", r#"{"value":1}"#).await.code(), "invalid-key");
    let mut twice = json(Method::POST, "/topics/t", r#"{"value":1}"#);
    twice.headers_mut().append("idempotency-key", "a".parse().expect("a value"));
    twice.headers_mut().append("idempotency-key", "b".parse().expect("a value"));
    assert_eq!(api.send(twice).await.code(), "invalid-key");
}

#[tokio::test]
async fn a_retry_is_refused_if_its_idempotency_key_may_have_expired() {
    let api = Api::with_topics(&["t"]).await;
    let body = r#"{"value":1,"key":"k"}"#;
    assert_eq!(api.post("/topics/t", body).await.status, StatusCode::CREATED);
    // `ageMs`: the time since the first attempt.
    assert_eq!(api.post("/topics/t?ageMs=500000", body).await.status, StatusCode::OK);
    for again in [api.post("/topics/t?ageMs=600001", body).await, api.post_lines("/topics/t?ageMs=600001", body).await]
    {
        assert_eq!((again.status.as_u16(), again.code().as_str()), (410, "key-forgotten"));
    }
    assert_eq!(api.post("/topics/t?ageMs=long", body).await.code(), "invalid-query");
    assert_eq!(api.get("/topics/t").await.at("/messages"), 1);
}

#[tokio::test]
async fn a_batch_is_stored_atomically_with_a_result_per_line() {
    let api = Api::with_topics(&["t"]).await;
    let lines = "{\"value\":1,\"key\":\"a\"}\r\n{\"value\":2,\"type\":\"x\"}\n{\"value\":1,\"key\":\"a\"}\n";
    let stored = api.post_lines("/topics/t", lines).await;
    assert_eq!(stored.status, StatusCode::CREATED);
    let messages = stored.at("/messages");
    let ids: Vec<_> = messages.as_array().expect("messages").iter().map(|message| &message["id"]).collect();
    assert_eq!(ids[0], ids[2], "a key repeated within the batch");
    assert_eq!(messages[1], json!({"id": ids[1], "seq": 2, "repeated": false}));
    assert_eq!(messages[2], json!({"id": ids[0], "seq": 1, "repeated": true}));
    assert_eq!(api.get("/topics/t").await.at("/messages"), 2);

    let again = api.post_lines("/topics/t", r#"{"value":1,"key":"a"}"#).await;
    assert_eq!((again.status, again.at("/messages/0/repeated")), (StatusCode::OK, true.into()));
}

#[tokio::test]
async fn an_error_in_a_batch_names_its_line_and_nothing_is_stored() {
    let api = Api::with_topics(&["t"]).await;
    api.post("/topics/t", r#"{"value":0,"key":"used"}"#).await;
    let large = format!("{{\"value\":1}}\n{{\"value\":\"{}\"}}", "x".repeat(64 * 1024));
    for (lines, line, code) in [
        ("{\"value\":1}\n{}", 2, "invalid-body"),
        ("\n{\"value\":1}\r\n \t\r\n{}", 4, "invalid-body"),
        ("", 1, "invalid-body"),
        ("{\"value\":1", 1, "malformed-json"),
        ("{\"value\":1}\n  \n{\"value\":3,\"key\":\"used\"}", 3, "key-reused"),
        ("{\"value\":1,\"headers\":{\"a\":1}}", 1, "invalid-body"),
        (&large, 2, "too-large"),
    ] {
        let response = api.post_lines("/topics/t", lines.to_owned()).await;
        assert_eq!((response.code().as_str(), response.at("/line")), (code, line.into()), "{}", response.text());
        assert!(response.at("/detail").as_str().is_some_and(|detail| detail.starts_with(&format!("Line {line}: "))));
    }
    assert_eq!(api.get("/topics/t").await.at("/messages"), 1);
}

#[tokio::test]
async fn a_batch_has_limits_of_lines_and_bytes_and_takes_no_key_header() {
    let api = Api::with_topics(&["t"]).await;
    assert_eq!(api.post_lines("/topics/t", "{\"value\":1}\n".repeat(1_000)).await.status, StatusCode::CREATED);
    let long = api.post_lines("/topics/t", "{\"value\":1}\n".repeat(1_001)).await;
    assert_eq!((long.code().as_str(), long.at("/maxLines")), ("too-large", 1_000.into()));
    let line = format!("{{\"value\":\"{}\"}}\n", "x".repeat(60_000));
    assert_eq!(api.post_lines("/topics/t", line.repeat(69)).await.status, StatusCode::CREATED);
    assert_eq!(api.post_lines("/topics/t", line.repeat(70)).await.at("/maxBytes"), 4_194_304);

    let keyed = with_headers(ndjson("/topics/t", "{\"value\":1}"), &[("idempotency-key", "k")]);
    assert_eq!(api.send(keyed).await.code(), "invalid-key");
}

#[tokio::test]
async fn a_message_that_its_topic_could_not_keep_is_refused_and_evicts_nothing() {
    let api = Api::start().await;
    let topic = |name: &str, retention: &str| format!(r#"{{"name":"{name}","retention":{retention}}}"#);
    api.post("/topics", topic("small", r#"{"maxBytes":100}"#)).await;
    api.post("/topics", topic("live", r#"{"maxBytes":100,"maxMessages":0}"#)).await;
    // The quotes and the empty headers count, too.
    let line = |bytes: usize, key: &str| format!(r#"{{"value":"{}","key":"{key}"}}"#, "x".repeat(bytes - 4));
    assert_eq!(api.post("/topics/small", line(100, "fits")).await.status, StatusCode::CREATED);

    let refused = api.post("/topics/small", line(101, "k")).await;
    assert_eq!((refused.code().as_str(), refused.at("/maxBytes")), ("too-large", 100.into()));
    assert_eq!(refused.at("/line"), Value::Null, "only batch errors have a line number");
    let refused = api.post_lines("/topics/small", format!("{}\n{}", line(10, "a"), line(101, "b"))).await;
    assert_eq!((refused.code().as_str(), refused.at("/line")), ("too-large", 2.into()));
    assert_eq!(api.get("/topics/small").await.at("/messages"), 1);
    assert_eq!(api.post("/topics/live", line(101, "k")).await.status, StatusCode::CREATED, "it keeps nothing anyway");

    // It was stored before the limit was lowered.
    api.patch("/topics/small", r#"{"retention":{"maxBytes":50}}"#).await;
    assert_eq!(api.post("/topics/small", line(100, "fits")).await.status, StatusCode::OK);
}

#[tokio::test]
async fn a_message_with_the_end_flag_closes_its_topic_and_ends_the_stream() {
    let api = Api::with_topics(&["chat"]).await;
    let first = api.post("/topics/chat", r#"{"value":1}"#).await.at("/id");
    let stream = api.get_raw("/topics/chat/sse?after=earliest", None).await.into_body();
    for batch in ["{\"value\":2,\"end\":true}\n{\"value\":3}", "{\"value\":2,\"end\":1}"] {
        assert_eq!(api.post_lines("/topics/chat", batch).await.code(), "invalid-body", "{batch}");
    }
    let last = api.post("/topics/chat", r#"{"value":2,"key":"k","end":true}"#).await;
    assert_eq!((last.status, last.at("/end")), (StatusCode::CREATED, json!(true)));

    let text = read_to_end(stream).await;
    assert!(text.trim_end().ends_with(",\"end\":true}"), "{text}");
    for (after, status) in [(first, StatusCode::OK), (last.at("/id"), StatusCode::NO_CONTENT)] {
        let path = format!("/topics/chat/sse?after={}", after.as_str().expect("a cursor"));
        assert_eq!(api.get_raw(&path, None).await.status(), status);
    }

    assert_eq!(api.post("/topics/chat", r#"{"value":3}"#).await.code(), "topic-ended");
    let repeated = api.post("/topics/chat", r#"{"value":2,"key":"k","end":true}"#).await;
    assert_eq!((repeated.status, repeated.json()), (StatusCode::OK, last.json()));
    assert_eq!(api.get("/topics/chat").await.at("/ended"), true);
    assert_eq!(api.get("/topics/chat/messages").await.at("/messages/1"), last.json());
}
