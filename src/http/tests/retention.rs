//! Settings that would lose messages which their author means to keep.

use serde_json::json;

use super::*;

const DAY: u64 = 86_400;

#[tokio::test]
async fn a_maximum_age_of_zero_is_rejected_on_every_route() {
    let api = Api::with_topics(&["a"]).await;
    let change = r#"{"retention":{"maxAgeSeconds":0}}"#;
    for response in [
        api.post("/topics", r#"{"name":"b","retention":{"maxAgeSeconds":0}}"#).await,
        api.patch("/topics/a", change).await,
        api.patch("/topics?match=*", change).await,
        api.put("/policies/a", change).await,
    ] {
        assert!(
            response.code() == "invalid-body" && response.text().contains("`maxMessages` to 0"),
            "{}",
            response.text()
        );
    }
}

#[tokio::test]
async fn a_long_expiry_becomes_the_maximum_age_unless_another_age_applies() {
    let api = Api::with_topics(&["plain", "bulk:1", "older"]).await;
    let age = async |path: &str| api.get(path).await.at("/retention/maxAgeSeconds");
    let expiring = |name: &str, days: u64| json!({ "name": name, "expireAfterSeconds": days * DAY }).to_string();
    let expiry = json!({ "expireAfterSeconds": 90 * DAY }).to_string();
    api.put("/policies/aged:*", json!({ "retention": { "maxAgeSeconds": DAY } }).to_string()).await;
    api.post("/topics", r#"{"name":"own","retention":{"maxAgeSeconds":86400}}"#).await;

    for (name, days) in [("new", 90), ("new", 90), ("brief", 1), ("aged:1", 90)] {
        assert_eq!(api.post("/topics", expiring(name, days)).await.code(), "");
    }
    for path in ["/topics/plain", "/topics/own", "/topics?match=bulk:*"] {
        assert_eq!(api.patch(path, expiry.clone()).await.code(), "");
    }
    api.put("/policies/room:*", expiry).await;
    api.post("/topics", r#"{"name":"room:1"}"#).await;

    for path in ["/topics/new", "/topics/plain", "/topics/bulk:1", "/topics/room:1"] {
        assert_eq!(age(path).await, 90 * DAY, "{path}");
    }
    for (path, expected) in [("/topics/brief", DAY), ("/topics/aged:1", DAY), ("/topics/own", DAY)] {
        assert_eq!(age(path).await, expected, "{path}");
    }

    // An application repeats its creations at each start, also for topics that an earlier release has created.
    let stored = json!({ "expireAfterSeconds": 90 * DAY, "retention": { "maxAgeSeconds": DAY } });
    api.patch("/topics/older", stored.to_string()).await;
    assert_eq!(api.post("/topics", expiring("older", 90)).await.status, StatusCode::OK);
    assert_eq!(age("/topics/older").await, DAY);
}

#[tokio::test]
async fn the_advice_for_existing_topics_spares_those_of_a_more_specific_policy() {
    let api = Api::with_topics(&["room:legal:1", "room:lobby"]).await;
    api.put("/policies/room:legal:*", r#"{"retention":{"maxMessages":100}}"#).await;
    let warning = api.put("/policies/room:**", r#"{"retention":{"maxMessages":100}}"#).await.at("/warning").to_string();
    assert!(
        warning.contains("`repl topic set 'room:lobby' --max-messages 100`") && !warning.contains("set --match"),
        "{warning}"
    );
}

#[tokio::test]
async fn the_advice_for_an_expiry_raises_the_default_age_and_cuts_no_other() {
    let api = Api::with_topics(&["room:plain"]).await;
    let age = async |path: &str| api.get(path).await.at("/retention/maxAgeSeconds");
    let expiry = json!({ "expireAfterSeconds": 7 * DAY }).to_string();
    api.post("/topics", json!({ "name": "room:own", "retention": { "maxAgeSeconds": 365 * DAY } }).to_string()).await;

    let warning = api.put("/policies/room:*", expiry.clone()).await.at("/warning").to_string();
    assert!(warning.contains("`repl topic set --match 'room:*' --expire-after 604800s`"), "{warning}");

    assert_eq!(api.patch("/topics?match=room:*", expiry).await.code(), "");
    assert_eq!(age("/topics/room:plain").await, 7 * DAY);
    assert_eq!(age("/topics/room:own").await, 365 * DAY);
}
