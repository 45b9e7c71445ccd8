//! Several audiences and issuers, rejected claims, and the cache of accepted tokens.

use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::domain::ClaimRule;

pub(super) fn verifier_with_rules(rules: TokenRules) -> TokenVerifier {
    let subscribe = vec![PatternTemplate::parse("org:{a}").expect("a template")];
    verifier_with(TokenRules { user_templates: UserTemplates { subscribe, publish: Vec::new() }, ..rules })
}

pub(super) fn rejecting(rules: &[&str]) -> TokenRules {
    let rejected_claims = rules.iter().map(|rule| ClaimRule::parse(rule).expect(rule)).collect();
    TokenRules { rejected_claims, ..TokenRules::default() }
}

/// The reason for which a token with these claims and a valid `exp` is refused.
fn refusal_reason(verifier: &TokenVerifier, mut claims: Value) -> Option<&'static str> {
    claims["exp"] = json!(NOW_SECONDS + 60);
    verifier.verify(&sign(&claims), now()).err().map(|refused| refused.reason())
}

#[test]
fn any_of_several_audiences_and_issuers_is_accepted() {
    let verifier = verifier_with_rules(TokenRules {
        audiences: vec!["web".to_owned(), "a,b".to_owned()],
        issuers: vec!["old".to_owned(), "new".to_owned()],
        ..TokenRules::default()
    });
    for (claims, expected) in [
        (json!({ "iss": "old", "aud": "web" }), None),
        (json!({ "iss": "new", "aud": ["other", "a,b"] }), None),
        (json!({ "iss": "old", "client_id": "a,b" }), None),
        (json!({ "iss": "new", "aud": ["a", "b"] }), Some("audience")),
        (json!({ "iss": "new" }), Some("audience")),
        (json!({ "iss": "other", "aud": "web" }), Some("issuer")),
        (json!({ "aud": "web" }), Some("issuer")),
    ] {
        assert_eq!(refusal_reason(&verifier, claims.clone()), expected, "{claims}");
    }
}

#[test]
fn a_rejected_claim_is_named_as_in_templates_and_applies_whatever_else_the_token_has() {
    let rules = rejecting(&["sts=pending", "o.kind=guest", "https://app.example/bot", "sub=7"]);
    let verifier = verifier_with_rules(TokenRules { subject_claim: "oid".to_owned(), ..rules });
    let too_deep = (0..200).fold(json!(0), |inner, _| json!([inner]));
    for claims in [
        json!({ "sts": "pending" }),
        json!({ "sts": "pending", "repl": { "admin": true, "service": true } }),
        json!({ "sts": "pending", "repl": { "unknown": 1 } }),
        json!({ "sts": "pending", "oid": "ada", "a": (0..2_000).collect::<Vec<_>>() }),
        json!({ "o": { "kind": ["guest"] } }),
        json!({ "o": { "kind": "guest", "other": too_deep } }),
        json!({ "o.kind": "guest" }),
        json!({ "https://app.example/bot": false }),
        json!({ "oid": 7 }),
    ] {
        assert_eq!(refusal_reason(&verifier, claims.clone()), Some("rejected_claim"), "{claims}");
    }

    let harmless =
        json!({ "sts": "active", "o": "guest", "https://app.example/bot": null, "sub": 7, "other": too_deep });
    assert_eq!(refusal_reason(&verifier, harmless), None);
}

#[test]
fn a_cached_token_is_not_checked_for_rejected_claims_again() {
    let verifier = verifier_with_rules(rejecting(&["sts=pending", "client_id", "sub=bob"]));
    let token = sign(&json!({ "sub": "ada", "exp": NOW_SECONDS + 60 }));
    assert!(verifier.verify(&token, now()).is_ok());

    // Checking `sub` would allocate its value.
    let allocations = allocation_counter::measure(|| assert!(verifier.verify(&token, now()).is_ok()));
    assert_eq!(allocations.count_total, 0);
}

#[test]
fn rejected_claims_do_not_apply_to_sessions() {
    let claims = json!({ "sub": "ada", "exp": NOW_SECONDS + 60, "sts": "pending" }).to_string();
    let session = verifier_with_rules(rejecting(&["sts"])).accept_session(claims.as_bytes(), now(), now());
    assert!(session.expect("accepted").is_some());
}

#[test]
fn tokens_with_many_patterns_count_towards_the_size_of_the_cache() {
    let groups: Vec<_> = (0..1_000).collect();
    let template = PatternTemplate::parse(&format!("{}:{{a}}", "x".repeat(250))).expect("a template");
    let user_templates = UserTemplates { subscribe: vec![template], publish: Vec::new() };
    let verifier = verifier_with(TokenRules { user_templates, ..TokenRules::default() });
    let credential_of = |user: usize| {
        let token = sign(&json!({ "sub": user, "exp": NOW_SECONDS + 60, "a": groups }));
        Arc::downgrade(&verifier.verify(&token, now()).expect("accepted"))
    };

    // Each takes 300 kB, and only the cache keeps it alive.
    let credentials: Vec<_> = (0..230).map(credential_of).collect();
    let cached = credentials.iter().filter(|credential| credential.upgrade().is_some()).count();
    assert!((200..230).contains(&cached), "{cached}");
}

/// The claims of a token. Most are valid, and the others have any of the faults for which a token is refused.
fn any_claims() -> impl Strategy<Value = Value> {
    let scalar = prop::sample::select(vec![json!("x"), json!("*"), json!(""), json!(1), json!(true), json!(null)]);
    let value = scalar.prop_recursive(2, 4, 2, |inner| {
        let list = prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from);
        prop_oneof![list, inner.prop_map(|value| json!({ "a": value }))]
    });
    let name = prop::sample::select(vec!["a", "b", "a.a", "client_id", "sub", "aud", "iss", "exp", "nbf", "repl"]);
    let expires_at = prop_oneof![6 => Just(NOW_SECONDS + 60), 1 => Just(NOW_SECONDS), 1 => Just(2 * NOW_SECONDS)];

    (prop::collection::vec((name, value), 0..4), expires_at).prop_map(|(changes, exp)| {
        let mut claims = json!({ "sub": "ada", "aud": "x", "iss": "x", "exp": exp });
        for (name, value) in changes {
            claims[name] = value;
        }
        claims
    })
}

proptest! {
    #[test]
    fn rejected_claims_never_admit_a_token_or_change_its_permissions(
        tokens in prop::collection::vec((any_claims(), prop::bool::weighted(0.1)), 8),
        rules in prop::collection::vec("(a|b|a\\.a|client_id|sub|aud|repl)(=(x|1|true|ada))?", 1..4),
        names in prop::collection::vec("[xy]", 0..3),
        inboxes: bool,
    ) {
        let verifier = |rules: &[&str]| {
            verifier_with_rules(TokenRules { audiences: names.clone(), issuers: names.clone(), inboxes, ..rejecting(rules) })
        };
        let without = verifier(&[]);
        let with = verifier(&rules.iter().map(String::as_str).collect::<Vec<_>>());

        // The second round finds the accepted tokens in the cache.
        for (claims, is_forged) in tokens.iter().chain(&tokens) {
            let secret = if *is_forged { b"another secret".as_slice() } else { SECRET };
            let token = jsonwebtoken::encode(&Header::default(), claims, &EncodingKey::from_secret(secret).expect("a key")).expect("signed");
            match (without.verify(&token, now()), with.verify(&token, now())) {
                (Ok(before), Ok(after)) => prop_assert!(before.has_same_permissions(&after)),
                (Err(before), Ok(_)) => prop_assert!(false, "admitted, although {before}"),
                (_, Err(after @ TokenError::Rejected(_))) => prop_assert!(!after.may_be_for_another_service()),
                (before, Err(after)) => prop_assert_eq!(before.err(), Some(after)),
            }
        }
    }
}
