//! The Mercure hub.

use futures_util::future::join_all;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::json;

use super::gaps::interrupt;
use super::revocations::TOKEN_ID;
use super::*;
use crate::auth::{AUTHORIZATION_DETAILS_TYPE, HubPolicy, KeySet, Rights, TokenRules, TokenVerifier};
use crate::domain::{Retention, Timestamp};
use crate::http::Hub;
use crate::mercure::PATH;

pub(super) const PUBLISHERS: &[u8] = b"a-secret-of-32-bytes-for-publishers";
const SUBSCRIBERS: &[u8] = b"a-secret-of-32-bytes-for-subscribers";

/// Keeps 1,000 updates.
pub(super) fn hub() -> Hub {
    let keys = |secret| KeySet::secret(secret).expect("a secret");
    let verifier = |secret| Arc::new(TokenVerifier::new(keys(secret), TokenRules::default(), Rights::default()));
    Hub {
        publishers: verifier(PUBLISHERS),
        subscribers: verifier(SUBSCRIBERS),
        policy: HubPolicy { issuers: vec!["app".to_owned()], urls: Vec::new(), legacy_tokens: false },
        serves_tls: false,
        anonymous: true,
        cookie: None,
        storage_settings: Retention::default().into(),
    }
}

fn sign(secret: &[u8], kind: &str, claims: &Value) -> String {
    let header = Header { typ: Some(kind.to_owned()), ..Header::default() };
    jsonwebtoken::encode(&header, claims, &EncodingKey::from_secret(secret).expect("a key")).expect("a token")
}

fn in_an_hour() -> u64 {
    Timestamp::now().as_millis() / 1000 + 3600
}

/// A Mercure 0.x token.
pub(super) fn token(secret: &[u8], selector: &str) -> String {
    sign(secret, "JWT", &json!({ "exp": in_an_hour(), "mercure": { "publish": [selector], "subscribe": [selector] } }))
}

impl Api {
    pub(super) async fn with_hub(hub: Hub) -> Self {
        Self::with(Options { hub: Some(Arc::new(hub)), ..Options::default() }).await
    }

    async fn post_update(&self, token: &str, form: &str) -> Response {
        let request = Request::post(PATH).header("content-type", "application/x-www-form-urlencoded");
        let request = request.header("authorization", format!("Bearer {token}"));
        self.respond(request.body(form.to_owned().into()).expect("a request")).await
    }

    /// Publishes an update, and returns its id.
    async fn update(&self, form: &str) -> String {
        let response = self.post_update(&token(PUBLISHERS, "*"), form).await;
        assert_eq!(response.status(), StatusCode::OK, "{form}");
        next(&mut response.into_body()).await
    }

    /// Also subscribes to the topic `end`.
    async fn hub_stream(&self, query: &str, cookie: Option<&str>) -> Response {
        let cookie = cookie.map(|token| format!("mercureAuthorization={token}")).unwrap_or_default();
        let request = Request::get(format!("{PATH}?topic=end&{query}")).header("cookie", cookie);
        self.respond(request.body(Body::empty()).expect("a request")).await
    }
}

/// The data of the events before the one that has `end`.
async fn data(stream: Response) -> Vec<String> {
    let text = read_until(&mut stream.into_body(), "data: end\n").await;
    let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
    data.take_while(|data| *data != "end").map(str::to_owned).collect()
}

const END: &str = "topic=end&data=end";

#[tokio::test]
async fn private_updates_reach_only_those_who_may_read_them_live_and_from_history() {
    let api = Api::with_hub(hub()).await;
    let (ada, bob) = (token(SUBSCRIBERS, "/ada/{x}"), token(SUBSCRIBERS, "/bob/{x}"));
    let open =
        |query| join_all([Some(&*ada), Some(&*ada), Some(&*bob), None].map(|token| api.hub_stream(query, token)));
    let live = open("match_urlpattern=/books/:id").await;
    assert_eq!(api.app().node.counts().broker.logs, 3, "streams with the same filter share an event buffer");
    api.update("topic=/books/1&topic=/books/2&data=all").await;
    api.update("topic=/books/1&topic=/ada/1&private=on&data=ada").await;
    api.update("topic=/bob/1&private=on&data=unsubscribed").await;
    api.update(END).await;
    for streams in [live, open("topic=/books/1&topic=/books/2&lastEventID=earliest").await] {
        let found = join_all(streams.into_iter().map(data)).await;
        assert_eq!(found, [&["all", "ada"][..], &["all", "ada"], &["all"], &["all"]]);
    }
    assert_eq!(api.app().node.counts().broker.logs, 0);
}

#[tokio::test]
async fn a_stream_without_control_events_ends_at_a_gap_and_the_next_response_reports_it() {
    let retention = Retention { max_messages: 3, ..Retention::default() };
    let api = Api::with_hub(Hub { storage_settings: retention.into(), ..hub() }).await;
    // Each is a page.
    let publish = async |name: &str| api.update(&format!("topic=t&data={name}{}", "-".repeat(40_000))).await;
    let ids = [publish("a").await, publish("b").await, publish("c").await];
    let open = async |id: &str, more: &str| api.hub_stream(&format!("topic=t&lastEventID={id}{more}"), None).await;
    let (unread, mut slow) = (open(&ids[0], "").await, open("earliest", "").await.into_body());
    let mut told = open("earliest", "&repl=events").await.into_body();
    for body in [&mut slow, &mut told] {
        read_until(body, "data: a").await;
    }
    publish("d").await;
    api.update(END).await;

    assert_eq!(unread.headers()["last-event-id"], ids[0]);
    for body in [unread.into_body(), slow] {
        assert!(!read_to_end(body).await.contains("data"));
    }
    assert!(read_until(&mut told, "data: c").await.starts_with("event: repl.gap\n"));
    let resumed = open(&ids[0], "").await;
    assert_eq!(resumed.headers()["last-event-id"], "earliest");
    assert_eq!(data(resumed).await.len(), 2);
}

#[tokio::test]
async fn updates_that_are_published_and_evicted_during_a_replay_arrive_without_a_gap() {
    let retention = Retention { max_messages: 1, ..Retention::default() };
    let api = Api::with_hub(Hub { storage_settings: retention.into(), ..hub() }).await;
    api.update("topic=t&data=stored").await;
    let mut stream = api.hub_stream("topic=t&lastEventID=earliest&repl=events", None).await.into_body();
    read_until(&mut stream, "data: stored").await;

    api.update("topic=t&data=evicted").await;
    api.update(END).await;
    let text = read_until(&mut stream, "data: end").await;
    assert!(text.contains("data: evicted") && !text.contains("repl.gap"), "{text}");
}

#[tokio::test]
async fn a_stream_whose_token_is_revoked_while_the_history_is_searched_gets_no_cached_updates() {
    let api = Api::with_hub(hub()).await;
    api.update("topic=t&private=on&data=secret").await;
    api.update(END).await;
    let claims = json!({ "exp": in_an_hour(), "jti": TOKEN_ID, "mercure": { "subscribe": ["t"] } });
    let token = sign(SUBSCRIBERS, "JWT", &claims);
    let open = || api.hub_stream("topic=t&lastEventID=earliest", Some(&token));
    // The first stream fills the cache of encoded updates.
    assert_eq!(data(open().await).await, ["secret"]);

    let text = interrupt(read_to_end(open().await.into_body()), api.revoke()).await;
    assert!(!text.contains("secret"), "{text}");
}

#[tokio::test]
async fn a_client_gets_an_initial_event_id_that_it_does_not_mistake_for_an_update() {
    let api = Api::with_hub(hub()).await;
    let (line, block) = (":\nid: ID\n", ":\nid: ID\n\n");
    let event = ":\nevent: repl.ready\nid: ID\ndata: {\"cursor\":\"ID\"}\n\n";
    let (accept, fetch) = (("accept", "text/event-stream"), ("sec-fetch-mode", "cors"));
    let (pragma, no_cache) = (("pragma", "no-cache"), ("cache-control", "no-cache"));
    for (headers, form) in [
        (&[accept][..], block),
        (&[accept, fetch, no_cache, pragma], event),
        (&[accept, fetch, no_cache], block),
        (&[accept, fetch], line),
        (&[accept, ("user-agent", "Mozilla/5.0")], line),
        (&[accept, no_cache], line),
        (&[fetch, no_cache, pragma], line),
    ] {
        api.update("topic=t&data=before").await;
        let request = Request::get(format!("{PATH}?topic=t"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let first = next(&mut api.respond(request.body(Body::empty()).expect("a request")).await.into_body()).await;
        let id = first.lines().find_map(|line| line.strip_prefix("id: ")).expect("an id");
        assert_eq!(first.replace(id, "ID"), form, "{headers:?}");

        api.update("topic=t&data=meanwhile").await;
        api.update(END).await;
        let resumed = api.hub_stream(&format!("topic=t&lastEventID={id}"), None).await;
        assert_eq!(resumed.headers()["last-event-id"], id);
        assert_eq!(data(resumed).await, ["meanwhile"]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_client_resumes_after_any_id_and_is_told_if_updates_may_be_missing() {
    let api = Api::with_hub(hub()).await;
    let evicted = api.update("topic=t0").await;
    api.update("topic=t0&id=evicted").await;
    assert_eq!(api.hub_stream("lastEventID=evicted", None).await.headers()["last-event-id"], "evicted");
    let mut ids = Vec::new();
    for number in 0..999 {
        let id = if number % 100 == 50 { "repeated" } else { "" };
        ids.push(api.update(&format!("topic=t{}&data={number}&id={id}", number % 3)).await);
    }
    api.update(END).await;
    for (name, id, first, resumed_after) in [
        ("lastEventID", &*ids[9], 10, &*ids[9]),
        ("last_event_id", "repeated", 51, "repeated"),
        ("lastEventID=earliest&lastEventId", &ids[900], 901, &ids[900]),
        ("Last-Event-ID", &evicted, 0, "earliest"),
        ("lastEventID", "evicted", 0, "earliest"),
        ("lastEventID", &evicted.replace("-000000", "-ffffff"), 0, "earliest"),
    ] {
        for selectors in ["topic=t0&topic=t1", "topic=t0&topic=t1%7Bx%7D"] {
            let stream = api.hub_stream(&format!("{selectors}&{name}={id}"), None).await;
            assert_eq!(stream.headers()["mercure-last-event-id"], resumed_after, "{name}={id}");
            let expected: Vec<_> = (first..999).filter(|number| number % 3 < 2).map(|n: u32| n.to_string()).collect();
            assert_eq!(data(stream).await, expected, "{selectors}&{name}={id}");
        }
    }
    // `repl=events` opts in to the broker's control events, such as the notice of missed messages.
    let with_events = data(api.hub_stream(&format!("repl=events&lastEventID={evicted}"), None).await).await;
    assert!(with_events[0].contains(r#""reason":"retention""#), "{with_events:?}");
}

#[tokio::test]
async fn the_selectors_of_a_stream_may_have_at_most_128_wildcards() {
    let api = Api::with_hub(hub()).await;
    for (count, status) in [(128, 200), (129, 400)] {
        let query: String = (0..count).map(|number| format!("topic={number}%7Ba,b%7D&")).collect();
        assert_eq!(api.hub_stream(&query, None).await.status(), status);
    }
}

#[tokio::test]
async fn a_slow_subscriber_catches_up_from_history_without_private_updates() {
    let api = Api::with_hub(hub()).await;
    let stream = api.hub_stream("topic=t", None).await;
    let expected: Vec<_> = (0..10).map(|number| number.to_string().repeat(200_000)).collect();
    for text in &expected {
        api.update(&format!("topic=t&data={text}")).await;
        api.update("topic=t&private=on&data=secret").await;
    }
    api.update(END).await;
    assert!(data(stream).await == expected);
}

#[tokio::test]
async fn the_hub_validates_mercure_0_x_and_1_x_tokens() {
    let api = Api::with_hub(hub()).await;
    let legacy = Api::with_hub(Hub { policy: HubPolicy { legacy_tokens: true, ..hub().policy }, ..hub() }).await;
    let v1 = |kind, claim: &str, value: Value| {
        let details =
            [json!({ "type": AUTHORIZATION_DETAILS_TYPE, "actions": ["publish"], "topics": [{ "match": "t" }] })];
        let audience = format!("http://localhost{PATH}");
        let mut claims =
            json!({ "iss": "app", "aud": audience, "exp": in_an_hour(), "authorization_details": details });
        claims[claim] = value;
        sign(PUBLISHERS, kind, &claims)
    };
    let with_detail = |actions: Value, topics: Value| {
        let detail = json!({ "type": AUTHORIZATION_DETAILS_TYPE, "actions": actions, "topics": topics });
        v1("at+jwt", "authorization_details", json!([detail]))
    };
    let all = json!({ "publish": ["*"] });
    for (case, token, expected) in [
        ("0.x", token(PUBLISHERS, "t"), [200, 200]),
        ("another topic", token(PUBLISHERS, "u"), [403, 403]),
        ("the other key", token(SUBSCRIBERS, "t"), [401, 401]),
        ("0.x without exp", sign(PUBLISHERS, "JWT", &json!({ "mercure": all })), [401, 200]),
        ("nbf in the future", sign(PUBLISHERS, "JWT", &json!({ "mercure": all, "nbf": in_an_hour() })), [401, 401]),
        ("native API token", sign(PUBLISHERS, "JWT", &json!({ "repl": all, "exp": in_an_hour() })), [403, 403]),
        ("1.x", v1("at+jwt", "sub", json!(7)), [200, 200]),
        ("typ", v1("JWT", "sub", json!(7)), [401, 401]),
        ("iss", v1("at+jwt", "iss", json!("other")), [401, 401]),
        ("aud", v1("at+jwt", "aud", json!("other")), [401, 401]),
        ("1.x without exp", v1("at+jwt", "exp", Value::Null), [401, 401]),
        ("no actions", with_detail(json!([]), json!([{ "match": "t" }])), [401, 401]),
        ("no topics", with_detail(json!(["publish"]), json!([])), [401, 401]),
        ("expired", v1("at+jwt", "exp", json!(1)), [401, 401]),
    ] {
        for (api, status) in [&api, &legacy].into_iter().zip(expected) {
            assert_eq!(api.post_update(&token, "topic=t").await.status(), status, "{case}");
        }
    }
    let in_url = format!("authorization={}", token(SUBSCRIBERS, "t"));
    assert_eq!(api.hub_stream(&in_url, None).await.status(), 401);
    assert_eq!(legacy.hub_stream(&in_url, None).await.status(), 200);
}

#[tokio::test]
async fn a_stream_with_an_expired_cookie_is_told_to_retry_for_a_minute() {
    let api = Api::with_hub(Hub { anonymous: false, ..hub() }).await;
    assert_eq!(api.hub_stream("", None).await.status(), 401);
    assert_eq!(api.hub_stream("", Some("forged")).await.status(), 401);
    let [expired, old] = [1, 61].map(|ago| sign(SUBSCRIBERS, "JWT", &json!({ "exp": in_an_hour() - 3600 - ago })));
    assert_eq!(api.hub_stream("", Some(&old)).await.status(), 401);
    let mut body = api.hub_stream("", Some(&expired)).await.into_body();
    assert!(next(&mut body).await.contains("retry: ") && body.frame().await.is_none());
    let renewed = format!("{expired}; mercureAuthorization={}", token(SUBSCRIBERS, "t"));
    let stream = api.hub_stream("topic=t", Some(&renewed)).await;
    api.update("topic=t&private=on&data=secret").await;
    api.update(END).await;
    assert_eq!(data(stream).await, ["secret"]);
}

#[tokio::test]
async fn hub_history_is_hidden_from_the_native_api() {
    let api = Api::with_hub(hub()).await;
    let open = async |path| api.get_raw(path, None).await.into_body();
    let live = open("/sse?match=**&match=*").await;
    api.update("topic=t&private=on&data=secret").await;
    api.post("/topics", r#"{"name":"visible"}"#).await;
    api.post("/topics/visible", r#"{"value":1}"#).await;
    for mut body in [live, open("/sse?match=**&after=earliest").await, open("/console/feed").await] {
        let text = read_until(&mut body, "visible").await;
        assert!(!text.contains("secret") && !text.contains("$mercure"), "{text}");
    }
    for path in ["/topics/$mercure", "/topics/$mercure/messages", "/sse?topic=$mercure", "/sse?match=$mercure"] {
        assert_eq!(api.get(path).await.status, 400, "{path}");
    }
    assert_eq!(api.post("/tickets", r#"{"topics":["$mercure"]}"#).await.status, 400);
    assert!(!api.get("/topics").await.text().contains("mercure"));
    assert_eq!(api.delete("/topics?match=**").await.status, 200);
    api.update(END).await;
    let stream = api.hub_stream("topic=t&lastEventID=earliest", Some(&token(SUBSCRIBERS, "t"))).await;
    assert_eq!(data(stream).await, ["secret"]);
}

#[tokio::test]
async fn publishers_with_different_rights_do_not_share_idempotency_keys_or_update_ids() {
    let api =
        Api::with_hub(Hub { storage_settings: Retention { max_messages: 5, ..Retention::default() }.into(), ..hub() })
            .await;
    let publish = async |site: &str, id: &str| {
        let request = request(Method::POST, PATH, format!("topic=/{site}/1&id={id}&data={site}{id}"));
        let headers = [("content-type", "application/x-www-form-urlencoded"), ("idempotency-key", id)];
        let request = with_token(with_headers(request, &headers), Some(&token(PUBLISHERS, &format!("/{site}/{{id}}"))));
        assert_eq!(api.respond(request).await.status(), StatusCode::OK);
    };
    for (site, id) in [("shop", "2"), ("blog", "1"), ("blog", "2"), ("blog", "3"), ("blog", "3")] {
        publish(site, id).await;
    }
    let resume = async |id: &str| {
        let stream = api.hub_stream(&format!("topic=/blog/1&lastEventID={id}"), None).await;
        api.update(END).await;
        (stream.headers()["last-event-id"].to_str().expect("ASCII").to_owned(), data(stream).await.concat())
    };
    assert_eq!(resume("2").await, ("2".to_owned(), "blog3".to_owned()));
    publish("shop", "0").await;
    publish("shop", "1").await;
    assert_eq!(resume("1").await.0, "earliest", "the blog's own has been evicted");
}

#[tokio::test]
async fn a_large_update_is_in_memory_once_whatever_the_rights_of_its_readers() {
    let api = Api::with_hub(hub()).await;
    let open = async |query: &str| {
        let tokens = ["/ada", "/bob"].map(|user| token(SUBSCRIBERS, user));
        join_all(tokens.iter().map(async |token| api.hub_stream(query, Some(token)).await.into_body())).await
    };
    let live = open("topic=news").await;
    api.update(&format!("topic=news&data={}", "x".repeat(100_000))).await;
    for streams in [live, open("topic=news&lastEventID=earliest").await] {
        let mut updates = Vec::new();
        for mut body in streams {
            let mut frame = Bytes::new();
            while frame.len() < 100_000 {
                frame = body.frame().await.expect("no end").expect("no error").into_data().expect("data");
            }
            updates.push(frame);
        }
        assert_eq!(updates[0].as_ptr(), updates[1].as_ptr());
    }
    assert_eq!(api.app().node.counts().broker.kept_bytes, 0, "it is counted until its last reader has written it");
}

#[tokio::test]
async fn the_selectors_of_a_stream_have_a_budget_in_bytes() {
    let api = Api::with_hub(hub()).await;
    let status = async |parameter: &str, count| {
        let query: Vec<_> = (0..count).map(|number| format!("{parameter}/{number}")).collect();
        api.hub_stream(&query.join("&"), None).await.status().as_u16()
    };
    assert_eq!([status("topic=", 999).await, status("topic=/%7Bx%7D", 256).await], [200, 200]);
    assert_eq!([status("match_urlpattern=/:x", 30).await, status("match_urlpattern=/:x", 100).await], [200, 400]);
}

#[tokio::test]
async fn a_stream_with_costly_selectors_falls_behind_and_still_gets_its_updates() {
    let api = Api::with_hub(hub()).await;
    let (costly, long) = (format!("topic={}a", "%7Bx%7D".repeat(200)), "x".repeat(2_000));
    let streams = [api.hub_stream(&costly, None).await, api.hub_stream("topic=%7Bx%7Da", None).await];
    for form in
        ["topic=a&data=1", &format!("topic={long}a&data=2"), &format!("topic={long}b&data=3"), "topic=a&data=4", END]
    {
        api.update(form).await;
    }
    assert_eq!(join_all(streams.map(data)).await, [["1", "2", "4"]; 2]);
    assert_eq!(api.app().node.counts().broker.behind, 1);
}

#[tokio::test]
async fn the_audience_of_a_token_may_be_any_public_url_of_the_hub() {
    let url = |host: &str| format!("https://{host}{PATH}");
    let urls = ["a.example", "b.example"].map(|host| crate::mercure::HubUrl::parse(&url(host)).expect("a URL")).into();
    let api = Api::with_hub(Hub { policy: HubPolicy { urls, ..hub().policy }, ..hub() }).await;
    for (host, status) in [("a.example", 200), ("b.example", 200), ("localhost", 401)] {
        let claims = json!({ "exp": in_an_hour(), "iss": "app", "aud": url(host), "authorization_details": [] });
        assert_eq!(api.hub_stream("", Some(&sign(SUBSCRIBERS, "at+jwt", &claims))).await.status(), status, "{host}");
    }
}

/// The statuses of a subscription and of a publish with a 0.x token that has these claims too.
async fn statuses(api: &Api, claims: &Value) -> [u16; 2] {
    let mut claims = claims.clone();
    claims["mercure"] = json!({ "publish": ["*"], "subscribe": ["*"] });
    let subscribe =
        with_token(request(Method::GET, &format!("{PATH}?topic=a"), ""), Some(&sign(SUBSCRIBERS, "JWT", &claims)));
    let published = api.post_update(&sign(PUBLISHERS, "JWT", &claims), END).await;
    [api.respond(subscribe).await, published].map(|response| response.status().as_u16())
}

#[tokio::test]
async fn a_0_x_token_need_not_have_an_issuer_or_an_audience_but_not_another_one() {
    let url = "https://hub.example/.well-known/mercure";
    let urls = vec![crate::mercure::HubUrl::parse(url).expect("a URL")];
    let api = Api::with_hub(Hub { policy: HubPolicy { urls, legacy_tokens: true, ..hub().policy }, ..hub() }).await;
    for (claims, status) in [
        (json!({}), 200),
        (json!({ "iss": "app", "aud": url }), 200),
        (json!({ "iss": "other" }), 401),
        (json!({ "iss": "app", "aud": "other" }), 401),
    ] {
        assert_eq!(statuses(&api, &claims).await, [status; 2], "{claims}");
    }
}

#[tokio::test]
async fn a_revocable_subscriber_token_expires_before_its_revocation_would() {
    let api = Api::with_hub(Hub { policy: HubPolicy { legacy_tokens: true, ..hub().policy }, ..hub() }).await;
    let [old, recent, far] = [in_an_hour() - 25 * 3_600, in_an_hour() - 3_600, in_an_hour() + 30 * 86_400];
    for (claims, status) in [
        (json!({ "iat": old }), 200),
        (json!({ "sub": "ada", "iat": recent, "exp": far }), 200),
        (json!({ "sub": "ada", "exp": in_an_hour() }), 200),
        (json!({ "sub": "ada" }), 401),
        (json!({ "jti": "1", "exp": far }), 401),
        (json!({ "sub": "ada", "iat": old }), 401),
        (json!({ "sub": "ada", "iat": old, "exp": in_an_hour() }), 401),
    ] {
        assert_eq!(statuses(&api, &claims).await, [status, 200], "{claims}");
    }
}
