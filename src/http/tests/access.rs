//! Authentication and authorization.

use super::*;
use crate::auth::{KeySet, Rights, SigningKey, TokenRules, TokenVerifier, UnsignedToken};
use crate::domain::{Pattern, Timestamp};
use crate::http::Origin;

pub(super) const SECRET: &[u8] = b"a-secret-of-more-than-32-bytes-without-spaces";

pub(super) fn patterns(texts: &[&str]) -> Vec<Pattern> {
    texts.iter().map(|text| Pattern::parse(text).expect(text)).collect()
}

/// Longer than any test takes.
pub(super) const TOKEN_LIFE: Duration = Duration::from_secs(600);

/// A token that is valid for [`TOKEN_LIFE`].
pub(super) fn token(publish: &[&str], subscribe: &[&str], manage: &[&str], admin: bool) -> String {
    sign(&UnsignedToken {
        publish: patterns(publish),
        subscribe: patterns(subscribe),
        manage: patterns(manage),
        admin,
        ..new_token()
    })
}

/// A token of another user, who may publish.
pub(super) fn token_of(subject: &str, publish: &[&str]) -> String {
    sign(&UnsignedToken { subject: Some(subject.to_owned()), publish: patterns(publish), ..new_token() })
}

pub(super) fn new_token() -> UnsignedToken {
    let now = Timestamp::now();
    let expires_at = now.plus(TOKEN_LIFE);
    UnsignedToken { subject: Some("ada".to_owned()), issued_at: now, expires_at, ..UnsignedToken::default() }
}

pub(super) fn sign(token: &UnsignedToken) -> String {
    signing_key().issue(token).expect("signed")
}

pub(super) fn signing_key() -> SigningKey {
    SigningKey::from_secret(SECRET).expect("a secret")
}

pub(super) fn options() -> Options {
    with_token_rules(TokenRules::default())
}

/// Requires tokens; everyone may read `public:**`.
pub(super) fn with_token_rules(rules: TokenRules) -> Options {
    let anonymous = Rights { subscribe: patterns(&["public:**"]), ..Rights::default() };
    let keys = KeySet::secret(SECRET).expect("a secret");
    let verifier = TokenVerifier::new(keys, rules, anonymous);
    Options { auth: Some(Arc::new(verifier)), ..Options::default() }
}

impl Api {
    /// Requires tokens; everyone may read `public:**`.
    pub(super) async fn with_auth(topics: &[&str]) -> Self {
        Self::with(options()).await.create_as_root(topics).await
    }

    pub(super) async fn create_as_root(self, topics: &[&str]) -> Self {
        let root = token(&[], &[], &["**"], false);
        for topic in topics {
            let body = serde_json::json!({ "name": topic }).to_string();
            assert_eq!(self.send_as(&root, json(Method::POST, "/topics", body)).await.status, StatusCode::CREATED);
        }
        self
    }

    pub(super) async fn send_as(&self, token: &str, request: Request<Body>) -> TestResponse {
        self.send(with_token(request, Some(token))).await
    }

    pub(super) async fn get_as(&self, token: &str, path: &str) -> TestResponse {
        self.send_as(token, request(Method::GET, path, "")).await
    }
}

/// One request for each way to use a topic.
fn topic_requests(topic: &str) -> [Request<Body>; 6] {
    [
        json(Method::POST, &format!("/topics/{topic}"), r#"{"value":1}"#),
        request(Method::GET, &format!("/topics/{topic}/messages"), ""),
        request(Method::GET, &format!("/topics/{topic}/sse"), ""),
        request(Method::GET, &format!("/topics/{topic}"), ""),
        json(Method::PATCH, &format!("/topics/{topic}"), r#"{"retention":{"maxMessages":5}}"#),
        request(Method::DELETE, &format!("/topics/{topic}"), ""),
    ]
}

/// The error code for each of these requests; empty for a success.
async fn codes(api: &Api, token: Option<&str>, topic: &str) -> Vec<String> {
    let mut codes = Vec::new();
    for request in topic_requests(topic) {
        codes.push(api.send(with_token(request, token)).await.code());
    }
    codes
}

#[tokio::test]
async fn each_topic_operation_requires_its_own_permission() {
    let api = Api::with_auth(&["a", "b", "c", "public:x"]).await;
    let (no, ok) = ("forbidden", "");
    assert_eq!(codes(&api, Some(&token(&["a"], &[], &[], false)), "a").await, [ok, no, no, ok, no, no]);
    assert_eq!(codes(&api, Some(&token(&[], &["b"], &[], false)), "b").await, [no, ok, ok, ok, no, no]);
    assert_eq!(codes(&api, Some(&token(&[], &[], &["c"], false)), "c").await, [no, no, no, ok, ok, ok]);
    let no_token = "unauthenticated";
    assert_eq!(codes(&api, None, "public:x").await, [no_token, ok, ok, ok, no_token, no_token]);
    assert_eq!(codes(&api, None, "a").await, [no_token; 6]);
}

#[tokio::test]
async fn without_permission_the_response_is_the_same_whether_a_topic_exists_or_not() {
    let api = Api::with_auth(&["secret"]).await;
    for token in [token(&["a"], &["a"], &["a"], true), token(&[], &[], &[], false)] {
        for (existing, missing) in topic_requests("secret").into_iter().zip(topic_requests("missing")) {
            let (existing, missing) = (api.send_as(&token, existing).await, api.send_as(&token, missing).await);
            assert_eq!((existing.status, existing.text()), (missing.status, missing.text()));
            assert_eq!(existing.headers, missing.headers);
            assert_eq!(existing.code(), "topic-not-found");
            assert!(existing.text().contains("Get a token with a permission"), "{}", existing.text());
        }
    }
}

#[tokio::test]
async fn creating_a_topic_requires_the_manage_permission_and_a_refusal_hides_whether_it_exists() {
    let api = Api::with_auth(&["mine:1", "secret"]).await;
    let create = async |name: &str| {
        let body = serde_json::json!({ "name": name }).to_string();
        let request = json(Method::POST, "/topics", body);
        api.send_as(&token(&["**"], &["**"], &["mine:*"], true), request).await
    };
    assert_eq!((create("mine:1").await.status, create("mine:2").await.status), (StatusCode::OK, StatusCode::CREATED));
    let (existing, missing) = (create("secret").await, create("missing").await);
    assert_eq!((existing.code().as_str(), existing.text()), ("forbidden", missing.text()));
    assert_eq!(api.post("/topics", r#"{"name":"x"}"#).await.code(), "unauthenticated");
}

#[tokio::test]
async fn a_stream_whose_token_narrows_it_to_too_many_patterns_gets_an_error_that_states_the_limit() {
    let api = Api::with_auth(&[]).await;
    let query: String = (0..171).map(|number| format!("&match=*:{number}")).collect();
    let response = api.get_as(&token(&[], &["a:*", "b:*", "c:*"], &[], false), &format!("/sse?{query}")).await;
    assert!(response.text().contains("at most 512 topics and patterns"), "{response:?}");
}

#[tokio::test]
async fn a_list_has_only_topics_that_the_token_has_a_right_to() {
    let api = Api::with_auth(&["a", "b", "c:1", "c:2", "c:3", "d", "public:x"]).await;
    let list = async |token: Option<&str>, query: &str| {
        let request = request(Method::GET, &format!("/topics{query}"), "");
        let response = api.send(with_token(request, token)).await;
        let names: Vec<String> = response
            .at("/topics")
            .as_array()
            .expect("topics")
            .iter()
            .map(|topic| topic["name"].as_str().expect("a name").to_owned())
            .collect();
        (names.join(" "), response.at("/next").as_str().unwrap_or_default().to_owned())
    };
    let some = token(&["b"], &["c:*"], &["d"], false);
    assert_eq!(list(Some(&some), "").await, ("b c:1 c:2 c:3 d public:x".to_owned(), String::new()));
    assert_eq!(list(Some(&some), "?limit=2").await, ("b c:1".to_owned(), "c:1".to_owned()));
    assert_eq!(list(Some(&some), "?limit=2&after=c:3").await, ("d public:x".to_owned(), String::new()));
    assert_eq!(list(None, "").await.0, "public:x");
    assert_eq!(list(Some(&token(&[], &[], &[], true)), "").await.0, "public:x");
}

#[tokio::test]
async fn a_stream_reads_no_more_than_its_token_allows() {
    let api = Api::with_auth(&["a:1", "a:2", "b:1"]).await;
    let reader = token(&["**"], &["a:1", "c:**"], &["**"], false);
    let refused = async |query: &str| {
        let response = api.get_as(&reader, &format!("/sse?{query}")).await;
        (response.code(), response.at("/topic"), response.at("/match"))
    };
    assert_eq!(refused("topic=a:1&topic=a:2").await, ("forbidden".to_owned(), "a:2".into(), Value::Null));
    assert_eq!(refused("topic=a:1&match=b:*").await, ("forbidden".to_owned(), Value::Null, "b:*".into()));
    assert_eq!(api.get("/sse?topic=public:x&topic=a:1").await.code(), "unauthenticated");
    assert_eq!(api.get("/sse?topic=public:x").await.status, StatusCode::OK);

    for (topic, value) in [("a:2", 1), ("b:1", 2), ("a:1", 3)] {
        let body = format!("{{\"value\":{value}}}");
        let response = api.send_as(&reader, json(Method::POST, &format!("/topics/{topic}"), body)).await;
        assert_eq!(response.status, StatusCode::CREATED);
    }
    let mut stream = api.get_raw("/sse?match=**&after=earliest&format=value", Some(&reader)).await.into_body();
    let seen = read_until(&mut stream, "repl.ready").await;
    assert!(seen.contains("data: 3\n") && !seen.contains("data: 1\n") && !seen.contains("data: 2\n"), "{seen}");
    // A topic that is created later, too.
    let body = r#"{"name":"c:new"}"#;
    assert_eq!(api.send_as(&reader, json(Method::POST, "/topics", body)).await.status, StatusCode::CREATED);
    api.send_as(&reader, json(Method::POST, "/topics/b:1", r#"{"value":4}"#)).await;
    api.send_as(&reader, json(Method::POST, "/topics/c:new", r#"{"value":5}"#)).await;
    let seen = next(&mut stream).await;
    assert!(seen.contains("data: 5\n") && !seen.contains("data: 4\n"), "{seen}");
}

#[tokio::test]
async fn a_stream_ends_with_an_event_when_its_token_expires() {
    let api = Api::with_auth(&["a"]).await;
    let expires_at = Timestamp::now().plus(SHORT_TIMEOUT);
    let short = sign(&UnsignedToken { subscribe: patterns(&["a"]), expires_at, ..new_token() });
    let seen = read_to_end(api.get_raw("/topics/a/sse", Some(&short)).await.into_body()).await;
    assert!(seen.ends_with("data: {\"reason\":\"expired\"}\n\n") && seen.contains("event: repl.auth\nid: "), "{seen}");
    let again = api.get_as(&short, "/topics/a/sse").await;
    assert_eq!(again.code(), "invalid-token");
    assert_eq!(again.at("/reason"), "expired");
}

#[tokio::test]
async fn metrics_are_only_for_admins_and_health_is_public() {
    let api = Api::with_auth(&[]).await;
    let code = async |token: Option<&str>, path: &str| {
        api.send(with_token(request(Method::GET, path, ""), token)).await.code()
    };
    let (admin, user, nobody) =
        (token(&[], &[], &[], true), token(&["a"], &[], &[], false), token(&[], &[], &[], false));
    for path in ["/livez", "/readyz", "/openapi.json"] {
        assert_eq!(code(None, path).await, "", "{path}");
    }
    for path in ["/metrics", "/streams"] {
        assert_eq!(
            (code(None, path).await, code(Some(&user), path).await),
            ("unauthenticated".into(), "forbidden".into())
        );
        assert_eq!(code(Some(&admin), path).await, "");
    }
    // `/cluster` is for node discovery: any permission suffices, even an anonymous one.
    for token in [None, Some(user.as_str()), Some(nobody.as_str())] {
        assert_eq!(code(token, "/cluster").await, "");
    }
    // Peer addresses are only for admins.
    for path in ["/cluster", "/cluster/nodes", "/cluster/nodes?for=stream"] {
        let peer = async |token: &str| {
            let response = api.get_as(token, path).await;
            assert!(response.at("/nodes/0/clientUrl").is_string(), "{response:?}");
            response.at("/nodes/0/peerAddr")
        };
        assert_eq!((peer(&user).await, peer(&admin).await), (Value::Null, "127.0.0.1:7376".into()), "{path}");
    }
}

#[tokio::test]
async fn an_invalid_token_is_refused_by_every_route() {
    let api = Api::with_auth(&["public:x"]).await;
    let past = Timestamp::now().minus(Duration::from_secs(1));
    let expired = sign(&UnsignedToken { expires_at: past, ..new_token() });
    for (bad, reason) in [("", "malformed"), ("a.b.c", "malformed"), (&expired, "expired")] {
        for path in ["/topics", "/topics/public:x/sse", "/sse?topic=public:x", "/cluster", "/metrics"] {
            let response = api.get_as(bad, path).await;
            assert_eq!(response.code(), "invalid-token", "{path}");
            assert_eq!(response.at("/reason"), reason, "{path}");
            // Clients of 0.10.0 recognise an expiry by these words.
            assert_eq!(response.text().contains("has expired"), reason == "expired", "{path}");
            assert_eq!(response.header("www-authenticate"), r#"Bearer realm="repl", error="invalid_token""#);
        }
    }
    let response = api.get("/topics/x").await;
    assert_eq!(response.header("www-authenticate"), r#"Bearer realm="repl""#);
    let admin = token(&[], &[], &[], true);
    let metrics = api.get_as(&admin, "/metrics").await;
    for line in [
        r#"repl_http_tokens_refused_total{reason="expired"} 5"#,
        r#"repl_http_tokens_refused_total{reason="malformed"} 10"#,
        r#"repl_http_problems_total{code="invalid-token"} 15"#,
        r#"repl_http_problems_total{code="unauthenticated"} 1"#,
    ] {
        assert!(metrics.text().lines().any(|found| found == line), "{line} in\n{}", metrics.text());
    }
    // Tokens in a URL are refused, even if a stream has other parameters that aren't the broker's.
    for name in ["token", "access_token", "authorization", "_"] {
        let url = format!("/sse?topic=public:x&{name}={}", token(&[], &["**"], &[], false));
        assert_eq!(api.get(&url).await.code(), "invalid-query");
    }
}

#[tokio::test]
async fn cookie_authentication_is_accepted_only_from_the_same_origin_or_configured_cors_origins() {
    let cors_origins = ["https://app.example", "null"].map(|origin| Origin::parse(origin).expect(origin)).to_vec();
    let api = Api::with(Options { cors_origins, ..options() }).await;
    let cookie = format!("a=b; __Secure-repl_token={}", token(&[], &[], &["**"], false));
    let send = async |method: Method, headers: &[(&'static str, &str)]| {
        let request = json(method.clone(), "/topics", if method == Method::POST { r#"{"name":"t"}"# } else { "" });
        let request = with_headers(request, &[("cookie", cookie.as_str()), ("host", "localhost:7375")]);
        api.send(with_headers(request, headers)).await
    };
    let (own, named) = (("origin", "http://localhost:7375"), ("origin", "https://app.example"));
    for headers in [&[own][..], &[named], &[("sec-fetch-site", "same-origin")]] {
        for method in [Method::GET, Method::POST] {
            assert!(send(method, headers).await.status.is_success(), "{headers:?}");
        }
    }
    for origin in ["http://localhost:3000", "https://evil.example", "null", "http://app.example", "localhost:7375"] {
        for method in [Method::GET, Method::POST] {
            assert_eq!(send(method, &[("origin", origin)]).await.code(), "origin-not-allowed", "{origin}");
        }
    }
    assert_eq!(send(Method::POST, &[]).await.code(), "origin-not-allowed");
    for site in ["cross-site", "same-site"] {
        assert_eq!(send(Method::GET, &[("sec-fetch-site", site)]).await.code(), "origin-not-allowed");
    }
    // A proxy may have changed the host; the browser knows which one it asked.
    let page = ("origin", "https://hub.example");
    assert!(send(Method::POST, &[page, ("sec-fetch-site", "same-origin")]).await.status.is_success());
    for headers in [&[page][..], &[own, ("sec-fetch-site", "cross-site")]] {
        assert_eq!(send(Method::POST, headers).await.code(), "origin-not-allowed", "{headers:?}");
    }
    // Only configured and local pages can read the response to a request with credentials.
    let credentials = async |origin: &str| {
        send(Method::GET, &[("origin", origin)]).await.header("access-control-allow-credentials").to_owned()
    };
    assert_eq!(credentials("https://app.example").await, "true");
    assert_eq!(credentials("http://localhost:3000").await, "true");
    for origin in ["null", "https://evil.example"] {
        assert_eq!(credentials(origin).await, "", "{origin}");
    }
    // The header takes precedence over the cookie, and then the origin doesn't matter.
    let headers = [("cookie", "__Secure-repl_token=bad"), ("origin", "https://evil.example")];
    let request = with_headers(request(Method::GET, "/topics", ""), &headers);
    assert_eq!(api.send_as(&token(&[], &[], &[], false), request).await.status, StatusCode::OK);
}

/// The error code for a stream request with these headers.
async fn code_of_stream(api: &Api, path: &str, headers: &[(&'static str, &str)]) -> String {
    api.send(with_headers(request(Method::GET, path, ""), headers)).await.code()
}

#[tokio::test]
async fn a_stream_ignores_unrelated_credentials() {
    let api = Api::with_auth(&["a"]).await;
    let cookie = format!("__Secure-repl_token={}", token(&[], &["a"], &[], false));
    let gateway_token = {
        let key = SigningKey::from_secret(b"a-secret-of-a-gateway-that-nobody-here-knows").expect("a secret");
        format!("Bearer {}", key.issue(&new_token()).expect("signed"))
    };
    let others = [
        ("cookie", "city=Orléans; quoted=\"a; b\"; =; \u{1f36a}"),
        ("authorization", "Basic c3RhZ2luZzpzZWNyZXQ="),
        ("authorization", "Bearer undefined"),
        ("authorization", &gateway_token),
    ];
    for other in others {
        for headers in [[other, ("cookie", &cookie)], [("cookie", &cookie), other]] {
            assert_eq!(code_of_stream(&api, "/sse?topic=a", &headers).await, "", "{other:?}");
        }
        if other.0 == "authorization" {
            let code = code_of_stream(&api, "/sse?topic=a", &[other]).await;
            assert!(["unauthenticated", "invalid-token"].contains(&code.as_str()), "{code}");
        }
    }
    assert_eq!(code_of_stream(&api, "/sse?topic=public:x", &others[..2]).await, "", "anonymous");
    // An expired token of this application is refused, not ignored like a third party's.
    let expired = sign(&UnsignedToken { expires_at: Timestamp::now().minus(Duration::from_secs(1)), ..new_token() });
    let headers = [("authorization", format!("Bearer {expired}")), ("cookie", cookie)];
    let headers = headers.each_ref().map(|(name, value)| (*name, value.as_str()));
    assert_eq!(code_of_stream(&api, "/sse?topic=a", &headers).await, "invalid-token");
}

#[tokio::test]
async fn the_valid_token_among_several_cookies_is_used_but_tokens_of_two_users_are_refused() {
    let api = Api::with_auth(&["a"]).await;
    let good = token(&[], &["a"], &[], false);
    let expired = sign(&UnsignedToken { expires_at: Timestamp::now().minus(Duration::from_secs(1)), ..new_token() });
    let code = async |tokens: &[&str]| {
        let cookies: Vec<_> = tokens.iter().map(|token| format!("__Secure-repl_token={token}")).collect();
        code_of_stream(&api, "/topics/a/sse", &[("cookie", &cookies.join("; "))]).await
    };
    for tokens in [&[good.as_str()][..], &[&expired, &good], &[&good, "é"], &["", &good, &good]] {
        assert_eq!(code(tokens).await, "", "{tokens:?}");
    }
    for tokens in [&[expired.as_str(), "x"][..], &[&good, &token_of("eve", &["a"])]] {
        assert_eq!(code(tokens).await, "invalid-token", "{tokens:?}");
    }
}

#[tokio::test]
async fn a_token_with_an_unknown_key_gets_a_retry_response_until_the_keys_are_fetched() {
    let options = options();
    let verifier = Arc::clone(options.auth.as_ref().expect("it requires tokens"));
    let api = Api::with(options).await;
    // Signed with Ed25519 by a key that the node doesn't have.
    let unknown = "eyJhbGciOiJFZERTQSIsImtpZCI6Im5ldyJ9.eyJleHAiOjQxMDI0NDQ4MDB9.AAAA";
    let answers = async || {
        let list = api.get_as(unknown, "/topics").await;
        let stream = api.get_as(unknown, "/sse?topic=public:x").await;
        let publish = api.send_as(unknown, json(Method::POST, "/topics/sse", r#"{"value":1}"#)).await;
        assert_eq!(list.header("retry-after").is_empty(), list.code() != "not-ready");
        [list.code(), stream.code(), publish.code()]
    };
    assert_eq!(answers().await, ["invalid-token"; 3], "no keys will come");
    verifier.enable_jwks_refresh();
    assert_eq!(answers().await, ["not-ready", "", "not-ready"]);
    let wanted = verifier.begin_fetch();
    // As if the fetch had ended a moment ago.
    verifier.end_fetch(wanted, Timestamp::now().minus(Duration::from_millis(1)));
    assert_eq!(answers().await, ["invalid-token"; 3]);
}
