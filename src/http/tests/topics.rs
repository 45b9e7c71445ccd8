//! Topics over REST.

use serde_json::json;

use super::*;

#[tokio::test]
async fn creating_a_topic_again_succeeds_unless_its_settings_differ() {
    let api = Api::start().await;
    let created = api.post("/topics", r#"{"name":"orders","retention":{"maxMessages":5}}"#).await;
    assert_eq!(created.status, StatusCode::CREATED);
    assert_eq!(created.header("location"), "/topics/orders");
    assert_eq!(created.at("/retention"), json!({"maxMessages": 5, "maxBytes": 16_777_216, "maxAgeSeconds": 86_400}));

    for body in [r#"{"name":"orders","retention":{"maxMessages":5}}"#, r#"{"name":"orders"}"#] {
        let again = api.post("/topics", body).await;
        assert_eq!((again.status, again.json()), (StatusCode::OK, created.json()));
    }
    let other = api.post("/topics", r#"{"name":"orders","retention":{"maxMessages":6}}"#).await;
    assert_eq!((other.status, other.code().as_str()), (StatusCode::CONFLICT, "topic-exists"));
    assert_eq!(other.at("/existing/retention/maxMessages"), 5);
}

#[tokio::test]
async fn a_topic_is_inspected_changed_and_deleted() {
    let api = Api::with_topics(&["orders"]).await;
    api.post("/topics/orders", r#"{"value":[1, 2]}"#).await;

    let topic = api.get("/topics/orders").await;
    let expected = json!({
        "name": "orders", "messages": 1, "bytes": 7, "firstSeq": 1, "nextSeq": 2, "subscribers": 0,
        "retention": {"maxMessages": 1_000, "maxBytes": 16_777_216, "maxAgeSeconds": 86_400},
        "presence": false, "createdAt": topic.at("/createdAt"),
    });
    assert_eq!(topic.json(), expected);

    let changed = api.patch("/topics/orders", r#"{"retention":{"maxAgeSeconds":60}}"#).await;
    assert_eq!(changed.at("/retention"), json!({"maxMessages": 1_000, "maxBytes": 16_777_216, "maxAgeSeconds": 60}));
    assert_eq!(api.get("/topics/orders").await.json(), changed.json());

    let deleted = api.delete("/topics/orders").await;
    assert_eq!((deleted.status, deleted.text()), (StatusCode::NO_CONTENT, ""));
    for response in [
        api.get("/topics/orders").await,
        api.delete("/topics/orders").await,
        api.patch("/topics/orders", r#"{"retention":{}}"#).await,
        api.post("/topics/orders", r#"{"value":1}"#).await,
        api.get("/topics/orders/messages").await,
        api.get("/topics/orders/sse").await,
    ] {
        assert_eq!(response.code(), "topic-not-found");
    }
}

#[tokio::test]
async fn bulk_update_and_bulk_delete_apply_to_all_topics_that_match_a_pattern() {
    let api = Api::with_topics(&["orders:1", "orders:2", "orders:2:items", "other"]).await;
    let changed =
        api.patch("/topics?match=orders%3A*", r#"{"retention":{"maxMessages":1},"expireAfterSeconds":60}"#).await;
    assert_eq!((changed.status, changed.json()), (StatusCode::OK, json!({ "topics": 2 })));
    let topic = api.get("/topics/orders:2").await;
    assert_eq!((topic.at("/retention/maxMessages"), topic.at("/expireAfterSeconds")), (json!(1), json!(60)));
    assert_eq!(api.get("/topics/orders:2:items").await.at("/retention/maxMessages"), 1_000);

    for query in ["", "?prefix=orders", "?match=orders*"] {
        assert_eq!(api.delete(&format!("/topics{query}")).await.status, StatusCode::BAD_REQUEST, "{query}");
    }
    assert_eq!(api.delete("/topics?match=orders%3A**").await.json(), json!({ "topics": 3 }));
    assert_eq!(api.get("/topics").await.at("/topics/0/name"), "other");
}

#[tokio::test]
async fn bulk_delete_requires_permission_on_every_topic() {
    let api = Api::with_auth(&["orders:1", "orders:2"]).await;
    let delete = async |managed: &str| {
        let token = access::token(&[], &["orders:*"], &[managed], false);
        api.send_as(&token, request(Method::DELETE, "/topics?match=orders%3A*", "")).await
    };
    assert_eq!(api.delete("/topics?match=orders%3A*").await.code(), "unauthenticated");
    assert_eq!(delete("orders:1").await.code(), "forbidden");
    assert_eq!(delete("orders:*").await.json(), json!({ "topics": 2 }));
}

#[tokio::test]
async fn the_last_page_of_topics_has_no_next() {
    let api = Api::with_topics(&["a", "b:1", "b:2", "b:3", "c"]).await;
    let names = |response: &TestResponse| {
        let topics = response.at("/topics");
        topics.as_array().expect("topics").iter().map(|topic| topic["name"].clone()).collect::<Vec<_>>()
    };
    let first = api.get("/topics?prefix=b&limit=2").await;
    assert_eq!(names(&first), ["b:1", "b:2"]);
    assert_eq!(first.at("/next"), "b:2");
    let second = api.get("/topics?prefix=b&limit=2&after=b%3A2").await;
    assert_eq!(names(&second), ["b:3"]);
    assert_eq!(second.at("/next"), Value::Null);
    assert_eq!(names(&api.get("/topics").await).len(), 5);
    assert_eq!(api.get("/topics?limit=5").await.at("/next"), Value::Null, "a full last page has no next one");
}

#[tokio::test]
async fn a_name_in_a_path_is_decoded_exactly_once() {
    let api = Api::start().await;
    for (name, path) in [
        ("a/b", "a%2Fb"),
        ("comments:42", "comments:42"),
        ("☕ ä", "%E2%98%95%20%C3%A4"),
        ("...", "%2E%2E%2E"),
        ("%2F", "%252F"),
        ("100%", "100%25"),
        ("a+b", "a+b"),
        ("?#", "%3F%23"),
    ] {
        let created = api.post("/topics", json!({ "name": name }).to_string()).await;
        assert_eq!(created.status, StatusCode::CREATED, "{name}");
        let location = created.header("location").to_owned();
        for path in [&location, &format!("/topics/{path}")] {
            assert_eq!(api.get(path).await.at("/name"), name, "{path}");
            assert_eq!(api.get(&format!("{path}/messages")).await.status, StatusCode::OK, "{path}");
        }
    }
}

#[tokio::test]
async fn an_invalid_name_is_rejected_in_paths_queries_and_bodies() {
    let api = Api::start().await;
    for path in ["%ff", "a%00", "%0A", "$sys", "repl.x", "*", &"x".repeat(256)] {
        assert_eq!(api.get(&format!("/topics/{path}")).await.code(), "invalid-topic-name", "{path}");
        let codes = ["invalid-topic-name", "invalid-query"];
        let streamed = api.get(&format!("/sse?topic={path}")).await.code();
        assert!(codes.contains(&streamed.as_str()), "{path}: {streamed}");
    }
    assert_eq!(api.post("/topics", r#"{"name":"a\u0000"}"#).await.code(), "invalid-topic-name");
    assert_eq!(api.get("/topics//messages").await.code(), "invalid-topic-name");
}

#[tokio::test]
async fn an_unknown_field_is_refused_by_name() {
    let api = Api::with_topics(&["t"]).await;
    for response in [
        api.post("/topics", r#"{"name":"a","ttl":1}"#).await,
        api.post("/topics", r#"{"name":"a","retention":{"ttl":1}}"#).await,
        api.patch("/topics/t", r#"{"retention":{"ttl":1}}"#).await,
        api.post("/topics/t", r#"{"value":1,"ttl":1}"#).await,
    ] {
        assert_eq!(response.code(), "invalid-body");
        assert!(response.at("/detail").to_string().contains("`ttl`"), "{}", response.text());
    }
    for body in [
        r#"{}"#,
        r#"["a"]"#,
        r#"{"name":"a","retention":[5]}"#,
        r#"{"name":1}"#,
        r#"{"name":"a","retention":{"maxBytes":-1}}"#,
        r#"{"name":"a","name":"b"}"#,
    ] {
        assert_eq!(api.post("/topics", body).await.code(), "invalid-body", "{body}");
    }
}

#[tokio::test]
async fn settings_have_a_size_limit() {
    let api = Api::start().await;
    let large = format!(r#"{{"name":"{}"}}"#, "x".repeat(16 * 1024));
    assert_eq!(api.post("/topics", large).await.code(), "too-large");
}

#[tokio::test]
async fn the_health_cluster_and_metrics_endpoints_report_the_state_of_the_node() {
    let api = Api::with_topics(&["t"]).await;
    assert_eq!(api.get("/livez").await.text(), "{\"status\":\"alive\"}\n");
    assert_eq!(api.get("/readyz").await.text(), "{\"status\":\"ready\"}\n");
    assert_eq!(api.get("/cluster").await.at("/nodes/0/role"), "leader");

    api.get("/topics/t").await;
    api.get("/nowhere/t").await;
    for line in [
        r#"repl_http_requests_total{route="/topics/{topic}",method="GET",status="2xx"} 1"#,
        r#"repl_http_requests_total{route="none",method="GET",status="4xx"} 1"#,
        r#"repl_http_request_duration_seconds_count{route="/topics",method="POST"} 1"#,
        "repl_http_requests_in_flight 1",
        "repl_http_streams 0",
        "# EOF",
    ] {
        api.check_metric(line).await;
    }
}

#[tokio::test]
async fn a_topic_with_slashes_is_found_if_a_proxy_has_decoded_them() {
    let api = Api::with_topics(&["a/b"]).await;
    let send = async |request| api.respond(request).await.status();
    assert_eq!(send(json(Method::POST, "/topics/a/b", r#"{"value":1}"#)).await, StatusCode::CREATED);
    assert_eq!(api.get("/topics/a%2Fb").await.at("/messages"), 1);
    for path in ["/topics/a/b", "/topics/a/b/messages?limit=1", "/topics/a/b/sse?after=earliest"] {
        assert_eq!(send(request(Method::GET, path, "")).await, StatusCode::OK, "{path}");
    }
    assert_eq!(send(request(Method::GET, "/topics/a/c", "")).await, StatusCode::NOT_FOUND);
    api.check_metric(r#"repl_http_requests_total{route="/topics/{topic}/messages",method="GET",status="2xx"} 1"#).await;
}

#[tokio::test]
async fn a_misspelt_path_does_not_create_a_topic_of_that_name() {
    let api = Api::with_topics(&["a/message"]).await;
    let publish = async |path: &str| api.respond(json(Method::POST, path, r#"{"value":1}"#)).await;
    // A publish auto-creates a user's `inbox:` topic.
    for path in ["/topics/inbox:ada/publish", "/topics/inbox:ada/message"] {
        let refused = publish(path).await;
        assert_eq!(refused.status(), StatusCode::NOT_FOUND, "{path}");
        let body = refused.into_body().collect().await.expect("a body").to_bytes();
        assert!(String::from_utf8_lossy(&body).contains("Did you mean `inbox:ada`?"), "{body:?}");
    }
    for path in ["/topics/a/message", "/topics/inbox:ada/7", "/topics/inbox:ada%2Fpublish"] {
        assert_eq!(publish(path).await.status(), StatusCode::CREATED, "{path}");
    }
}

#[tokio::test]
async fn a_bulk_topic_update_is_refused_while_the_disk_has_no_space_for_a_checkpoint() {
    let node = Api::with_topics(&["user:1"]).await.app().node.clone();
    let mut app = app_of(node.clone(), Options::default());
    app.options.write_timeout = SHORT_TIMEOUT;
    node.disk_capacity().simulated_free_bytes.set(0).expect("it is set once");
    while node.disk_capacity().disk_of(node.cluster().node).is_none_or(|disk| disk.free > 0) {
        tokio::task::yield_now().await;
    }
    let response = Api::new(app).patch("/topics?match=user:*", r#"{"retention":{"maxMessages":7}}"#).await;
    assert_eq!(response.code(), "storage-full");
}

#[tokio::test]
async fn a_node_that_has_stopped_applying_entries_answers_no_read_from_its_own_data() {
    let tasks = Supervisor::default();
    let api = Api::new(app_of(node_with_tasks(tasks.clone(), |_| ()).await, Options::default()));
    tasks.stop.cancel();

    let of_topic = ["/topics/t", "/topics/t/messages", "/topics/t/presence", "/topics/t/occupancy"];
    for path in ["/topics", "/policies", "/policies/t"].into_iter().chain(of_topic) {
        assert_eq!(api.get(path).await.code(), "stopping", "{path}");
    }
}
