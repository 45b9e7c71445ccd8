//! Topic policies over REST, and the expiry of topics.

use serde_json::json;

use super::*;

#[tokio::test]
async fn a_policy_is_created_replaced_listed_and_deleted() {
    let api = Api::start().await;
    let path = "/policies/orders%3A*";
    for (response, code) in [
        (api.get(path).await, "policy-not-found"),
        (api.delete(path).await, "policy-not-found"),
        (api.put("/policies/a*", "{}").await, "invalid-pattern"),
        (api.put(path, r#"{"retention":[1]}"#).await, "invalid-body"),
        (api.put(path, r#"{"expireAfterSeconds":0}"#).await, "invalid-body"),
        (api.put(path, r#"{"expireAfter":60}"#).await, "invalid-body"),
    ] {
        assert_eq!(response.code(), code, "{}", response.text());
    }
    assert_eq!(api.get("/policies").await.json(), json!({ "policies": [] }));

    let created = api.put(path, r#"{"retention":{"maxMessages":1},"autoCreate":true,"expireAfterSeconds":60}"#).await;
    assert_eq!(created.status, StatusCode::CREATED);
    let expected = json!({
        "pattern": "orders:*", "retention": {"maxMessages": 1}, "autoCreate": true, "expireAfterSeconds": 60,
    });
    assert_eq!(created.json(), expected);
    assert_eq!(api.get(path).await.json(), expected);
    assert_eq!(api.get("/policies").await.json(), json!({ "policies": [expected] }));

    let replaced = api.put(path, r#"{"presence":true,"expireAfterSeconds":null}"#).await;
    assert_eq!(replaced.status, StatusCode::OK);
    assert_eq!(replaced.json(), json!({ "pattern": "orders:*", "retention": {}, "presence": true }));
    assert_eq!(api.delete(path).await.status, StatusCode::NO_CONTENT);
    assert_eq!(api.get(path).await.code(), "policy-not-found");
}

#[tokio::test]
async fn a_publish_creates_topics_where_a_policy_says_so() {
    let api = Api::start().await;
    api.put("/policies/orders%3A*", r#"{"retention":{"maxMessages":1},"autoCreate":true,"expireAfterSeconds":60}"#)
        .await;
    assert_eq!(api.post("/topics/other", r#"{"value":1}"#).await.code(), "topic-not-found");
    assert_eq!(api.post("/topics/orders:1", r#"{"value":1}"#).await.status, StatusCode::CREATED);
    let topic = api.get("/topics/orders:1").await;
    assert_eq!((topic.at("/retention/maxMessages"), topic.at("/expireAfterSeconds")), (json!(1), json!(60)));
}

#[tokio::test]
async fn the_expiry_of_a_topic_can_be_set_and_changed() {
    let api = Api::start().await;
    let expiry = |response: &TestResponse| response.json().get("expireAfterSeconds").cloned();
    let created = api.post("/topics", r#"{"name":"orders","expireAfterSeconds":3600}"#).await;
    assert_eq!(expiry(&created), Some(json!(3600)));
    assert_eq!(api.post("/topics", r#"{"name":"orders","expireAfterSeconds":null}"#).await.code(), "topic-exists");
    assert_eq!(api.post("/topics", r#"{"name":"orders"}"#).await.status, StatusCode::OK);
    assert_eq!(expiry(&api.patch("/topics/orders", r#"{"presence":true}"#).await), Some(json!(3600)));
    assert_eq!(expiry(&api.patch("/topics/orders", r#"{"expireAfterSeconds":null}"#).await), None);
    assert_eq!(expiry(&api.get("/topics/orders").await), None);
}

#[tokio::test]
async fn only_admins_set_policies() {
    let api = Api::with_auth(&[]).await;
    let manager = access::token(&[], &[], &["**"], false);
    let set = || json(Method::PUT, "/policies/a", "{}");
    assert_eq!(api.send_as(&manager, set()).await.code(), "forbidden");
    assert_eq!(api.send_as(&access::token(&[], &[], &[], true), set()).await.status, StatusCode::CREATED);
}

#[tokio::test]
async fn a_policy_that_existing_topics_do_not_follow_names_the_command_that_updates_them() {
    let api = Api::with_topics(&["hall", "room:2"]).await;
    assert_eq!(api.put("/policies/hall", r#"{"presence":false}"#).await.at("/warning"), Value::Null);
    assert_eq!(
        api.put("/policies/room:*", r#"{"presence":true,"retention":{"maxAgeSeconds":5}}"#).await.at("/warning"),
        "Existing topics, such as `room:2`, keep their settings. To update them, run \
         `repl topic set --match 'room:*' --max-age 5s --presence true`."
    );
}
