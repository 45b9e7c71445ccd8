//! The fields of JSON bodies and lines, for every field that the OpenAPI document has.

use serde_json::json;

use super::*;

/// Each route that takes JSON: its method and URL, the schema of its body, and the smallest valid body.
fn routes() -> [(&'static str, &'static str, Value); 8] {
    [
        ("POST /topics", "NewTopic", json!({ "name": "b" })),
        ("PATCH /topics/a", "TopicChange", json!({})),
        ("PUT /policies/a", "NewPolicy", json!({})),
        ("POST /topics/a", "NewMessage", json!({ "value": 1 })),
        ("POST /messages", "NewLine", json!({ "topic": "a", "value": 1 })),
        ("POST /publishes", "NewPublish", json!({ "topic": "a", "messages": [{ "value": 1 }] })),
        ("POST /tickets", "NewTicket", json!({ "topics": ["a"] })),
        ("POST /revocations", "Revocation", json!({ "subject": "nobody" })),
    ]
}

async fn fields(api: &Api, schema: &str) -> Vec<String> {
    let properties = api.get("/openapi.json").await.at(&format!("/components/schemas/{schema}/properties"));
    properties.as_object().expect(schema).keys().cloned().collect()
}

/// Returns the `detail` of the problem, if the body is rejected.
async fn rejection(api: &Api, route: &str, body: &Value) -> Option<String> {
    let (method, path) = route.split_once(' ').expect("a method and a path");
    let request = match path {
        "/messages" | "/publishes" => ndjson(path, body.to_string()),
        _ => json(method.parse().expect("a method"), path, body.to_string()),
    };
    let response = api.send_as(&access::token(&["**"], &["**"], &["**"], true), request).await;
    let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let detail = body.pointer("/detail").or_else(|| body.pointer("/results/0/problem/detail"));
    detail.map(Value::to_string)
}

#[tokio::test]
async fn every_optional_field_may_be_null() {
    let api = Api::with_auth(&["a"]).await;
    for (route, schema, mut body) in routes() {
        for field in fields(&api, schema).await {
            body.as_object_mut().expect("an object").entry(field).or_insert(Value::Null);
        }
        assert_eq!(rejection(&api, route, &body).await, None, "{route} {body}");
    }
    assert_eq!(rejection(&api, "POST /tickets", &json!({ "topics": null, "match": ["*"] })).await, None);
}

#[tokio::test]
async fn a_field_of_the_wrong_type_is_named() {
    let api = Api::with_auth(&["a"]).await;
    for (route, schema, body) in routes() {
        for field in fields(&api, schema).await.iter().filter(|field| *field != "value") {
            let mut body = body.clone();
            body[field] = json!(-1.5);
            let detail = rejection(&api, route, &body).await.unwrap_or_default();
            assert!(detail.to_lowercase().contains(&field.to_lowercase()), "{route} {body}: {detail}");
        }
    }

    let detail = rejection(&api, "PATCH /topics/a", &json!({ "retention": { "maxBytes": "1" } })).await;
    assert!(detail.is_some_and(|detail| detail.contains("`retention.maxBytes`: invalid type")));
}
