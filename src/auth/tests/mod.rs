//! Valid and invalid tokens and keys.

mod rules;

use std::time::Duration;

use ::pem::Pem;
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{KeyPair as RsaKeyPair, KeySize};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};
use uuid::Uuid;

use self::rules::{rejecting, verifier_with_rules};
use super::*;
use crate::domain::{Pattern, PatternTemplate, Timestamp, TokenIdentity, TopicName};
use crate::fuzz::Target;

const SECRET: &[u8] = b"a-secret-of-more-than-32-bytes-padded-without-spaces";
const NOW_SECONDS: u64 = 1_800_000_000;
/// Where the modulus begins in the DER of a public RSA key with 2048 bits.
const MODULUS_OFFSET: usize = 33;

fn now() -> Timestamp {
    Timestamp::from_millis(NOW_SECONDS * 1_000)
}

/// A private key and its public one, in PEM.
struct Pair {
    private: String,
    public: String,
}

impl Pair {
    fn new(private: &[u8], public: &[u8]) -> Self {
        Self {
            private: ::pem::encode(&Pem::new("PRIVATE KEY", private)),
            public: ::pem::encode(&Pem::new("PUBLIC KEY", public)),
        }
    }

    fn ed() -> Self {
        let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("a key");
        let pair = Ed25519KeyPair::from_pkcs8(document.as_ref()).expect("a key");
        let public: PublicKeyX509Der<'_> = pair.public_key().as_der().expect("a key");
        Self::new(document.as_ref(), public.as_ref())
    }

    fn ec() -> Self {
        let signing = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let document = EcdsaKeyPair::generate_pkcs8(signing, &SystemRandom::new()).expect("a key");
        let pair = EcdsaKeyPair::from_pkcs8(signing, document.as_ref()).expect("a key");
        let public: PublicKeyX509Der<'_> = pair.public_key().as_der().expect("a key");
        Self::new(document.as_ref(), public.as_ref())
    }

    fn rsa() -> Self {
        let pair = RsaKeyPair::generate(KeySize::Rsa2048).expect("a key");
        let private: Pkcs8V1Der<'_> = pair.as_der().expect("a key");
        let public: PublicKeyX509Der<'_> = pair.public_key().as_der().expect("a key");
        Self::new(private.as_ref(), public.as_ref())
    }

    fn keys(&self) -> KeySet {
        KeySet::parse(self.public.as_bytes()).expect("a public key")
    }

    fn sign(&self, token: &UnsignedToken) -> String {
        SigningKey::from_pem(self.private.as_bytes()).expect("a private key").issue(token).expect("signed")
    }
}

fn verifier(keys: KeySet) -> TokenVerifier {
    TokenVerifier::new(keys, TokenRules::default(), Rights::default())
}

fn verifier_with(rules: TokenRules) -> TokenVerifier {
    TokenVerifier::new(KeySet::secret(SECRET).expect("a secret"), rules, Rights::default())
}

fn hmac_verifier() -> TokenVerifier {
    verifier_with(TokenRules::default())
}

fn new_token() -> UnsignedToken {
    let token_id = "t-1".to_owned();
    UnsignedToken {
        subject: Some("ada".to_owned()),
        token: Some(token_id),
        issued_at: now(),
        expires_at: now().plus(Duration::from_secs(60)),
        publish: vec![Pattern::parse("chat:{sub}").expect("a pattern")],
        subscribe: vec![Pattern::parse("news:**").expect("a pattern")],
        ..UnsignedToken::default()
    }
}

/// Fuzzes whole tokens, and claims that are signed with the right secret.
#[test]
fn fuzz_tokens() {
    let badly_signed = |algorithm: &str| {
        let parts =
            [format!(r#"{{"alg":"{algorithm}","kid":"a"}}"#), format!(r#"{{"exp":{NOW_SECONDS}}}"#), "x".repeat(64)];
        parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".").into_bytes()
    };
    let valid = sign(&json!({ "exp": NOW_SECONDS + 9, "repl": { "publish": ["a:**"], "data": {} } }));
    let tokens = vec![badly_signed("EdDSA"), badly_signed("ES256"), valid.into_bytes()];
    let verifier = verifier_with_rules(rejecting(&["aud=b", "repl.data.a=2"]));
    Target::new("tokens", tokens).run(|input| {
        let _ = verifier.verify(&String::from_utf8_lossy(input), now());
    });

    let claims = json!({
        "sub": "ada", "jti": "t", "iat": NOW_SECONDS, "nbf": NOW_SECONDS, "exp": NOW_SECONDS + 60, "aud": ["a"], "iss": "b",
        "repl": { "publish": ["{sub}"], "subscribe": ["a:*"], "manage": [], "admin": true, "presence": ["*"], "data": {"a": [1]} },
    });
    let header = r#"{"alg":"HS256","typ":"JWT","kid":"a"}"#;
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET);

    // Allow for large allocations, because valid tokens are cached and the cache has to grow now and then.
    Target {
        iterations_divisor: 4,
        alloc_base_bytes: 8 << 20,
        alloc_per_input_byte: 64,
        ..Target::new("signed claims", vec![claims.to_string().into_bytes()])
    }
    .run(|input| {
        let signed = format!("{}.{}", BASE64_URL_SAFE_NO_PAD.encode(header), BASE64_URL_SAFE_NO_PAD.encode(input));
        let tag = BASE64_URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes()));
        let _ = verifier.verify(&format!("{signed}.{tag}"), now());
    });
}

/// Signs any claims with the secret.
fn sign(claims: &Value) -> String {
    sign_with(&Header::default(), claims)
}

fn sign_with(header: &Header, claims: &Value) -> String {
    jsonwebtoken::encode(header, claims, &EncodingKey::from_secret(SECRET).expect("a key")).expect("signed")
}

/// Verifies a token with these claims, signed with the secret.
fn verify(claims: &Value) -> Result<(), TokenError> {
    hmac_verifier().verify(&sign(claims), now()).map(|_| ())
}

#[test]
fn tokens_of_all_algorithms_are_accepted() {
    let ed = Pair::ed();
    let ec = Pair::ec();
    let rsa = Pair::rsa();
    let secret = SigningKey::from_secret(SECRET).expect("a secret").issue(&new_token()).expect("signed");
    let keys = [ed.keys(), ec.keys(), rsa.keys(), KeySet::secret(SECRET).expect("a secret")];
    let all = verifier(keys.into_iter().try_fold(KeySet::default(), KeySet::and).expect("four keys"));
    let tokens = [ed.sign(&new_token()), ec.sign(&new_token()), rsa.sign(&new_token()), secret];

    for token in &tokens {
        let credential = all.verify(token, now()).expect("a token");
        let TokenIdentity { subject, token: token_id, .. } = &credential.identity;
        assert_eq!((subject.as_deref(), token_id.as_deref()), (Some("ada"), Some("t-1")));
        assert_eq!(credential.expires_at, Some(now().plus(Duration::from_secs(60))));
        let topic = TopicName::parse("chat:ada").expect("a name");
        assert!(
            credential.rights.allow(Action::Publish, &topic) && !credential.rights.allow(Action::Subscribe, &topic)
        );
    }

    // Each token is refused by a verifier that only has a key for another algorithm.
    for (token, keys) in tokens.iter().zip([ec.keys(), rsa.keys(), ed.keys(), ed.keys()]) {
        assert_eq!(verifier(keys).verify(token, now()).err(), Some(TokenError::UnknownKey));
    }
    assert_eq!(verifier(Pair::ed().keys()).verify(&tokens[0], now()).err(), Some(TokenError::Signature));
}

#[test]
fn tokens_with_algorithm_confusion_alg_none_or_a_jku_or_crit_header_are_refused() {
    let rsa = Pair::rsa();
    // An attacker signs with the public key as if it were a secret.
    let claims = json!({ "exp": NOW_SECONDS + 60, "repl": { "admin": true } });
    for secret in [rsa.public.as_bytes(), rsa.public.trim().as_bytes()] {
        let key = EncodingKey::from_secret(secret).expect("a key");
        let forged = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key).expect("signed");
        assert_eq!(verifier(rsa.keys()).verify(&forged, now()).err(), Some(TokenError::UnknownKey));
        assert_eq!(KeySet::secret(secret).map(|_| ()), Err(KeyError::NotSecret));
    }

    // `{"alg":"none"}`, `{"alg":"NONE","typ":"JWT"}` and `{"alg":"RS512"}`, with and without a signature.
    let payload = sign(&claims).split('.').nth(1).expect("claims").to_owned();
    for header in ["eyJhbGciOiJub25lIn0", "eyJhbGciOiJOT05FIiwidHlwIjoiSldUIn0", "eyJhbGciOiJSUzUxMiJ9"] {
        for signature in ["", "AAAA"] {
            let unsigned = format!("{header}.{payload}.{signature}");
            assert_eq!(hmac_verifier().verify(&unsigned, now()).err(), Some(TokenError::Algorithm));
        }
    }

    // A token can't supply its own key: the key URL (`jku`) in its header is ignored.
    let mut header = Header { kid: Some("mine".to_owned()), ..Header::default() };
    header.jku = Some("https://evil.example/jwks.json".to_owned());
    let other =
        jsonwebtoken::encode(&header, &claims, &EncodingKey::from_secret(b"mine").expect("a key")).expect("signed");
    assert_eq!(hmac_verifier().verify(&other, now()).err(), Some(TokenError::Signature));
    header.crit = Some(vec!["b64".to_owned()]);
    assert_eq!(hmac_verifier().verify(&sign_with(&header, &claims), now()).err(), Some(TokenError::Critical));
}

#[test]
fn the_error_for_hs384_and_hs512_says_to_choose_hs256() {
    for algorithm in [Algorithm::HS384, Algorithm::HS512] {
        let token = sign_with(&Header::new(algorithm), &json!({ "exp": NOW_SECONDS + 60 }));
        let error = hmac_verifier().verify(&token, now()).expect_err("an unsupported algorithm");
        assert!(error.to_string().contains("choose HS256"), "{error}");
    }
}

#[test]
fn token_lifetime_is_limited() {
    let exp = |seconds: u64| verify(&json!({ "exp": seconds }));
    assert_eq!(exp(NOW_SECONDS + 1), Ok(()));
    assert_eq!(exp(NOW_SECONDS), Err(ClaimError::Expired.into()));
    assert_eq!(exp(NOW_SECONDS + 86_400), Ok(()));
    let max = Duration::from_secs(86_400);
    assert_eq!(exp(NOW_SECONDS + 86_411), Err(ClaimError::TooLong { max }.into()));
    assert_eq!(exp(1 << 50), Err(ClaimError::TooLong { max }.into()));
    assert_eq!(verify(&json!({})), Err(ClaimError::NoExpiry.into()));
    assert!(matches!(verify(&json!({ "exp": -1 })), Err(TokenError::UnreadableClaims(_))));
    assert!(matches!(verify(&json!({ "exp": "tomorrow" })), Err(TokenError::UnreadableClaims(_))));
    assert_eq!(verify(&json!({ "exp": NOW_SECONDS as f64 + 0.5 })), Ok(()));

    // Clocks may differ by a few seconds.
    let nbf = |seconds: u64| verify(&json!({ "exp": NOW_SECONDS + 60, "nbf": seconds }));
    assert_eq!((nbf(NOW_SECONDS + 10), nbf(NOW_SECONDS + 11)), (Ok(()), Err(ClaimError::NotYet.into())));
}

#[test]
fn with_inboxes_enabled_a_user_may_publish_to_any_inbox_and_read_only_their_own() {
    let rules = TokenRules { inboxes: true, ..TokenRules::default() };
    let verifier = verifier_with(rules);
    let rights = |claims: Value| {
        let credential = verifier.verify(&sign(&claims), now()).expect("accepted");
        let Rights { publish, subscribe, .. } = &credential.rights;
        [publish, subscribe].map(|patterns| patterns.iter().map(Pattern::to_string).collect::<Vec<_>>())
    };

    let exp = NOW_SECONDS + 60;
    let ada = rights(json!({ "exp": exp, "sub": "ada", "repl": {"subscribe": ["chat:*"]} }));
    assert_eq!(ada, [vec!["inbox:*"], vec!["chat:*", "inbox:ada"]]);
    // A user gets no inbox to read if their subject is missing, or contains `:` or `*`.
    assert_eq!(rights(json!({ "exp": exp, "sub": "a:*" })), [vec!["inbox:*"], vec![]]);
    assert_eq!(rights(json!({ "exp": exp, "sub": "*" })), [vec!["inbox:*"], vec![]]);
    assert_eq!(rights(json!({ "exp": exp })), [Vec::<&str>::new(), vec![]]);
}

#[test]
fn a_wrong_audience_or_issuer_is_refused() {
    let rules = TokenRules {
        audiences: vec!["repl".to_owned()],
        issuers: vec!["https://id.example".to_owned()],
        ..TokenRules::default()
    };
    let verifier = verifier_with(rules);
    let check = |aud: Value, iss: Value| {
        let claims = json!({ "exp": NOW_SECONDS + 60, "aud": aud, "iss": iss });
        verifier.verify(&sign(&claims), now()).map(drop).map_err(|refused| match refused {
            TokenError::Mismatch { error, .. } => error.into(),
            other => other,
        })
    };

    let ours = json!("https://id.example");
    let theirs = json!("https://evil.example");
    assert_eq!(check(json!("repl"), ours.clone()), Ok(()));
    assert_eq!(check(json!(["other", "repl"]), ours.clone()), Ok(()));
    for audience in [json!("other"), json!([]), Value::Null] {
        assert_eq!(check(audience, ours.clone()), Err(ClaimError::Audience.into()));
    }
    for issuer in [theirs, Value::Null] {
        assert_eq!(check(json!("repl"), issuer), Err(ClaimError::Issuer.into()));
    }
}

#[test]
fn a_null_claim_counts_as_absent() {
    let nulls = |names: &str| names.split(' ').map(|name| (name.to_owned(), Value::Null)).collect::<Value>();
    let mut claims = nulls("nbf iat iss jti aud");
    claims["exp"] = json!(NOW_SECONDS + 60);
    claims["sub"] = json!("ada");
    claims["repl"] = nulls("publish subscribe manage presence admin service lift data");

    let credential = hmac_verifier().verify(&sign(&claims), now()).expect("a valid token");
    assert!(credential.rights.is_empty());
    assert_eq!([credential.is_service, credential.is_backend, credential.may_lift], [false; 3]);
}

#[test]
fn a_token_with_an_invalid_claim_is_refused() {
    let rights = |rights: Value| verify(&json!({ "exp": NOW_SECONDS + 60, "sub": "ada", "repl": rights }));
    assert_eq!(rights(json!({ "publish": ["a"], "subscribe": ["inbox:{sub}"], "manage": [], "admin": true })), Ok(()));
    assert!(matches!(rights(json!({ "publsh": ["a"] })), Err(TokenError::UnreadableClaims(_))));
    assert!(matches!(rights(json!({ "publish": "a" })), Err(TokenError::UnreadableClaims(_))));
    assert!(matches!(rights(json!({ "publish": ["a", "b*"] })), Err(TokenError::Claim(ClaimError::Pattern { .. }))));

    let name = |claim: &'static str, value: &str| verify(&json!({ "exp": NOW_SECONDS + 60, claim: value }));
    for claim in ["sub", "jti"] {
        assert_eq!(name(claim, &"x".repeat(255)), Ok(()));
        for value in ["", "a\nb", &"x".repeat(256)] {
            assert_eq!(name(claim, value), Err(ClaimError::Name { claim }.into()));
        }
    }
}

#[test]
fn changed_and_malformed_tokens_are_refused() {
    let token = sign(&json!({ "exp": NOW_SECONDS + 60, "sub": "ada" }));
    let verifier = hmac_verifier();
    verifier.verify(&token, now()).expect("a token");

    let signature_at = token.rfind('.').expect("three parts") + 1;
    for at in (0..token.len()).filter(|at| *at + 1 != token.len()) {
        let mut changed = token.clone().into_bytes();
        changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
        let changed = String::from_utf8(changed).expect("ASCII");
        let error = verifier.verify(&changed, now()).expect_err(&changed);
        assert!(at < signature_at || error == TokenError::Signature, "{at}: {error}");
    }

    for text in ["", ".", "..", "...", "a.b.c", "a", &token[1..], &token[..signature_at - 1], &format!("{token}.")] {
        assert!(verifier.verify(text, now()).is_err(), "{text}");
    }
    assert_eq!(verifier.verify(&"a".repeat(TOKEN_BYTES_MAX + 1), now()).err(), Some(TokenError::TooLarge));
}

#[test]
fn a_cached_token_expires_and_is_dropped_with_its_key() {
    let verifier = hmac_verifier();
    let token = sign(&json!({ "exp": NOW_SECONDS + 60 }));
    let later = |seconds: u64| Timestamp::from_millis((NOW_SECONDS + seconds) * 1_000);
    verifier.verify(&token, now()).expect("a token");
    verifier.verify(&token, later(59)).expect("cached");
    assert_eq!(verifier.verify(&token, later(60)).err(), Some(ClaimError::Expired.into()));

    verifier.set_keys(KeySet::default());
    assert_eq!(verifier.verify(&token, now()).err(), Some(TokenError::UnknownKey));
    verifier.set_keys(KeySet::secret(SECRET).expect("a secret"));
    verifier.verify(&token, now()).expect("a token again");
}

#[test]
fn unsupported_keys_in_a_jwks_are_ignored() {
    // The example keys are from RFC 8037, appendix A.2, and RFC 7517, appendix A.1.
    let ed = json!({ "kty": "OKP", "crv": "Ed25519", "kid": "ed", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo" });
    let ec = json!({ "kty": "EC", "crv": "P-256", "kid": "ec", "alg": "ES256",
        "x": "MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4", "y": "4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM" });
    let oct = json!({ "kty": "oct", "kid": "s", "k": "A".repeat(64) });
    let count =
        |set: &KeySet| [Algorithm::EdDSA, Algorithm::ES256, Algorithm::HS256].map(|a| set.candidates(a, None).count());
    let parse = |keys: &[&Value]| KeySet::parse(json!({ "keys": keys }).to_string().as_bytes());

    let set = parse(&[&ed, &ec, &oct]).expect("three keys");
    assert_eq!(count(&set), [1, 1, 1]);
    assert_eq!(count(&set.clone().public()), [1, 1, 0]);
    assert_eq!(set.candidates(Algorithm::EdDSA, Some("ed")).count(), 1);
    assert_eq!(set.candidates(Algorithm::EdDSA, Some("ec")).count(), 0);
    assert_eq!(KeySet::parse(ed.to_string().as_bytes()).map(|set| count(&set)), Ok([1, 0, 0]));

    let with = |key: &Value, name: &str, value: &str| {
        let mut key = key.clone();
        key[name] = value.into();
        key
    };
    for other in [
        with(&ed, "use", "enc"),
        with(&ec, "alg", "ES384"),
        with(&ec, "crv", "P-384"),
        with(&ed, "crv", "X25519"),
        with(&oct, "k", "AAAA"),
        json!({ "kty": "RSA", "n": "AQAB", "e": "AQAB" }),
        json!({ "kty": "new" }),
        json!(1),
    ] {
        assert_eq!(parse(&[&other]).map(|_| ()), Err(KeyError::Unsupported), "{other}");
        assert_eq!(parse(&[&other, &ed]).map(|set| count(&set)), Ok([1, 0, 0]), "{other}");
    }
    assert_eq!(parse(&[&with(&ed, "d", "secret")]).map(|_| ()), Err(KeyError::Private));
    assert_eq!(parse(&vec![&ed; 65]).map(|_| ()), Err(KeyError::TooMany));
}

#[test]
fn a_jwk_may_have_leading_zeros_padding_or_standard_base64() {
    let der = |pair: &Pair| ::pem::parse(&pair.public).expect("PEM").into_contents();
    let rsa = Pair::rsa();
    let modulus = &der(&rsa)[MODULUS_OFFSET..][..256];
    let ed = Pair::ed();
    // One in 256 keys has a coordinate that is shorter as an integer.
    let (x_offset, y_offset) = (27, 59);
    let ec = std::iter::repeat_with(Pair::ec).find(|pair| der(pair)[x_offset] == 0).expect("the search is endless");
    let point = der(&ec);

    for base64 in [BASE64_URL_SAFE_NO_PAD, BASE64_URL_SAFE, BASE64_STANDARD] {
        let after_zero = |bytes: &[u8]| base64.encode([&[0], bytes].concat());
        let x = base64.encode(&point[x_offset + 1..y_offset]);
        for (pair, jwk) in [
            (&rsa, json!({ "kty": "RSA", "n": after_zero(modulus), "e": after_zero(&[1, 0, 1]) })),
            (&ec, json!({ "kty": "EC", "crv": "P-256", "x": x, "y": after_zero(&point[y_offset..]) })),
            (&ed, json!({ "kty": "OKP", "crv": "Ed25519", "x": base64.encode(&der(&ed)[12..]) })),
        ] {
            let keys = KeySet::parse(jwk.to_string().as_bytes()).expect("a key");
            assert_eq!(verifier(keys).verify(&pair.sign(&new_token()), now()).map(drop), Ok(()), "{jwk}");
        }

        let too_short = json!({ "kty": "RSA", "n": after_zero(&modulus[1..]), "e": "AQAB" });
        assert_eq!(KeySet::parse(too_short.to_string().as_bytes()).map(drop), Err(KeyError::Unsupported));
    }
}

#[test]
fn invalid_keys_are_refused_with_a_reason() {
    let ed = Pair::ed();
    let rsa = Pair::rsa();
    for private in [&ed.private, &rsa.private] {
        assert_eq!(KeySet::parse(private.as_bytes()).map(|_| ()), Err(KeyError::Private));
    }
    for text in [&b""[..], b"hello", b"\xff"] {
        assert_eq!(KeySet::parse(text).map(|_| ()), Err(KeyError::Format));
    }

    let damaged = ed.public.replace("MC", "MD");
    assert_eq!(KeySet::parse(damaged.as_bytes()).map(|_| ()), Err(KeyError::Unsupported));
    let not_der = |tag: &str| ::pem::encode(&Pem::new(tag, [7_u8; 300]));
    assert_eq!(KeySet::parse(not_der("RSA PUBLIC KEY").as_bytes()).map(|_| ()), Err(KeyError::Unsupported));
    assert!(SigningKey::from_pem(not_der("RSA PRIVATE KEY").as_bytes()).is_err());

    assert_eq!(KeySet::secret(b"short\n").map(|_| ()), Err(KeyError::Short { len_bytes: 5 }));
    let ssh = format!("ssh-ed25519 {} a@b", "A".repeat(68));
    for text in [ssh.as_bytes(), br#"{"keys":[],"padding":"0123456789abcdef"}"#] {
        assert_eq!(KeySet::secret(text).map(|_| ()), Err(KeyError::NotSecret));
    }
    assert!(SigningKey::from_pem(ed.public.as_bytes()).is_err());
}

#[test]
fn debug_output_has_no_keys_and_tokens() {
    let verifier = hmac_verifier();
    let token = sign(&json!({ "exp": NOW_SECONDS + 60, "sub": "ada" }));
    verifier.verify(&token, now()).expect("a token");
    let shown = format!("{verifier:?} {:?}", SigningKey::from_secret(SECRET));
    assert!(!shown.contains("padded") && !shown.contains(&token[40..]), "{shown}");
}

#[test]
fn an_unknown_signing_key_is_a_retryable_error_until_a_jwks_refresh_does_not_find_it() {
    let old = Pair::ed();
    let new = Pair::ed();
    let verifier = verifier(old.keys());
    let named = |id: &str| new.sign(&UnsignedToken { key_id: Some(id.to_owned()), ..new_token() });
    let token = named("new");
    let without_id = new.sign(&new_token());
    let at = |ms: u64| Timestamp::from_millis(NOW_SECONDS * 1_000 + ms);
    let verify = |token: &str, ms: u64| verifier.verify(token, at(ms)).map(|_| ());
    assert_eq!(verify(&token, 0), Err(TokenError::Signature), "nobody fetches keys");

    verifier.enable_jwks_refresh();
    for token in [&token, &without_id] {
        assert_eq!(verify(token, 0), Err(TokenError::NewKey));
    }

    let requested = verifier.begin_fetch();
    assert_eq!(verify(&named("newer"), 0), Err(TokenError::NewKey));
    verifier.end_fetch(requested, at(100));
    for token in [&token, &without_id] {
        assert_eq!(verify(token, 100), Err(TokenError::NewKey), "it may have been verified with the old keys");
        assert_eq!(verify(token, 101), Err(TokenError::Signature));
        assert_eq!(verify(token, 10_100), Err(TokenError::NewKey), "that was a while ago");
    }
    assert_eq!(verify(&named("newer"), 101), Err(TokenError::NewKey), "it was first seen during the fetch");

    verifier.set_keys(new.keys());
    assert_eq!(verify(&token, 101), Ok(()));
    // HMAC secrets are never fetched, so an HS256 token gets a permanent error at once.
    assert_eq!(verify(&sign(&json!({ "exp": NOW_SECONDS + 60 })), 101), Err(TokenError::UnknownKey));
}

#[test]
fn a_token_with_an_audience_needs_that_audience_in_the_rules() {
    let check = |audiences: &[&str], is_audience_optional| {
        let audiences = audiences.iter().map(ToString::to_string).collect();
        let verifier = verifier_with(TokenRules { audiences, is_audience_optional, ..TokenRules::default() });
        let claims = [
            json!({}),
            json!({ "aud": [] }),
            json!({ "aud": "ours" }),
            json!({ "aud": "theirs" }),
            json!({ "client_id": "theirs" }),
        ];
        claims.map(|mut claims| {
            claims["exp"] = json!(NOW_SECONDS + 60);
            verifier.verify(&sign(&claims), now()).is_ok()
        })
    };
    assert_eq!(check(&[], false), [true, true, false, false, false]);
    assert_eq!(check(&["ours"], true), [true, true, true, false, false]);
    assert_eq!(check(&["ours"], false), [false, false, true, false, false]);
}

#[test]
fn a_key_set_with_a_syntax_error_is_reported_as_invalid_json() {
    let error = KeySet::parse(br#"{"keys": [{"kty": "OKP"},]}"#).map(drop).expect_err("a trailing comma");
    assert!(error.to_string().contains("not valid JSON: trailing comma"), "{error}");
}

#[test]
fn only_a_token_that_says_so_is_a_backend() {
    let verifier = verifier_with(TokenRules::default());
    let room = TopicName::parse("room").expect("a name");

    // Whether the token may end a topic and name a sender, may set a presence log, and is exempt from quotas.
    for (mut claims, expected) in [
        (json!({ "repl": { "publish": ["room"] } }), [false, false, false]),
        (json!({ "sub": "ada", "repl": { "publish": ["room"] } }), [false, false, false]),
        (json!({ "repl": { "publish": ["**"] } }), [false, false, true]),
        (json!({ "repl": { "manage": ["**"] } }), [false, true, true]),
        (json!({ "repl": { "service": true } }), [true, true, true]),
        (json!({ "sub": "ada", "repl": { "admin": true } }), [true, true, true]),
    ] {
        claims["exp"] = json!(NOW_SECONDS + 60);
        let holder = verifier.verify(&sign(&claims), now()).expect("accepted");
        let found = [holder.is_backend_in(&room), holder.is_operator_or_backend(), holder.acts_for_all_users()];
        assert_eq!(found, expected, "{claims}");
    }
}

/// The claims follow the examples in each issuer's documentation.
#[test]
fn tokens_with_keycloak_entra_and_cognito_style_claims_are_accepted() {
    let rules = TokenRules { audiences: vec!["app".to_owned()], ..TokenRules::default() };
    let check = |subject_claim: &str, mut claims: Value| {
        claims["exp"] = json!(NOW_SECONDS + 60);
        let verifier = verifier_with(TokenRules { subject_claim: subject_claim.to_owned(), ..rules.clone() });
        match verifier.verify(&sign(&claims), now()) {
            Ok(credential) => credential.rights.subscribe.iter().map(Pattern::as_str).collect(),
            Err(error) => error.to_string(),
        }
    };

    let repl = json!({ "subscribe": ["team:{sub}"] });
    let keycloak =
        json!({ "sub": "f:0b5c7e1a:ada", "preferred_username": "ada", "aud": ["app", "account"], "repl": repl });
    assert_eq!(check("preferred_username", keycloak), "team:ada");
    let entra = json!({ "sub": "AAAAIkzq", "oid": "0b5c7e1a", "aud": "app", "repl": repl.to_string() });
    assert_eq!(check("oid", entra), "team:0b5c7e1a");
    assert_eq!(check("sub", json!({ "sub": 7, "aud": "app", "repl": repl })), "team:7");
    let cognito = json!({ "sub": "0b5c7e1a", "client_id": "app", "token_use": "access", "repl": repl });
    assert_eq!(check("sub", cognito), "team:0b5c7e1a");

    for (claims, quoted) in [
        (json!({ "client_id": "other" }), r#"`client_id` is "other""#),
        (json!({ "client_id": "app", "aud": ["another-api"] }), r#"`aud` is ["another-api"]"#),
        (json!({}), "`aud` is missing"),
    ] {
        assert_eq!(check("sub", claims), format!("{}: {quoted}", ClaimError::Audience));
    }
    assert!(check("oid", json!({ "sub": "ada", "aud": "app", "repl": repl })).contains("`oid` is missing"));
    assert!(check("sub", json!({ "aud": "app", "repl": r#"{"publsh":["a"]}"# })).contains("unknown field `publsh`"));
}

fn verifier_with_templates(rules: TokenRules) -> TokenVerifier {
    let parse = |text| PatternTemplate::parse(text).expect(text);
    let templates = UserTemplates { subscribe: vec![parse("user:{sub}")], publish: vec![parse("lobby")] };
    verifier_with(TokenRules { user_templates: templates, ..rules })
}

#[test]
fn templates_apply_only_to_a_user_of_this_application_whose_token_has_no_repl_claim() {
    let patterns = |verifier: &TokenVerifier, mut claims: Value| {
        claims["exp"] = json!(NOW_SECONDS + 60);
        let credential = verifier.verify(&sign(&claims), now()).expect("accepted");
        let Rights { subscribe, publish, .. } = &credential.rights;
        subscribe.iter().chain(publish).map(Pattern::as_str).collect::<Vec<_>>().join(" ")
    };

    let verifier = verifier_with_templates(TokenRules::default());
    assert_eq!(patterns(&verifier, json!({ "sub": 7 })), "user:7 lobby");
    assert_eq!(patterns(&verifier, json!({ "sub": "*" })), "lobby");
    assert_eq!(patterns(&verifier, json!({ "sub": "ada", "repl": { "subscribe": ["news"] } })), "news");
    for repl in [json!({}), json!([]), json!(""), json!(null)] {
        assert_eq!(patterns(&verifier, json!({ "sub": "ada", "repl": repl })), "", "{repl}");
    }
    assert_eq!(patterns(&verifier, json!({ "role": "anon" })), "");

    let rules = TokenRules { audiences: vec!["app".to_owned()], ..TokenRules::default() };
    let verifier = verifier_with_templates(TokenRules { subject_claim: "oid".to_owned(), ..rules });
    assert_eq!(patterns(&verifier, json!({ "sub": "a", "oid": "b", "aud": "app" })), "user:b lobby");
    assert_eq!(patterns(&verifier, json!({ "sub": "a", "aud": "app" })), "");
}

#[test]
fn templates_do_not_apply_to_sessions() {
    let claims = json!({ "sub": "ada", "exp": NOW_SECONDS + 60 }).to_string();
    let session = verifier_with_templates(TokenRules::default()).accept_session(claims.as_bytes(), now(), now());
    assert!(session.expect("accepted").expect("a user").rights.is_empty());
}

#[test]
fn a_token_with_rights_from_templates_is_cached_and_is_not_a_backend() {
    let verifier = verifier_with_templates(TokenRules { inboxes: true, ..TokenRules::default() });
    let token = sign(&json!({ "sub": "ada", "exp": NOW_SECONDS + 60 }));
    let user = verifier.verify(&token, now()).expect("accepted");
    assert!(!user.is_publisher() && !user.acts_for_all_users());
    assert_eq!(user.visible().map(Pattern::as_str).collect::<Vec<_>>(), ["lobby", "inbox:ada", "user:ada"]);

    let allocations = allocation_counter::measure(|| assert!(verifier.verify(&token, now()).is_ok()));
    assert_eq!(allocations.count_total, 0);
}

#[test]
fn oversized_user_data_loses_its_largest_fields() {
    let data = |data: Value| {
        let token = sign(&json!({ "exp": NOW_SECONDS + 60, "repl": { "data": data } }));
        hmac_verifier().verify(&token, now()).expect("accepted").data.as_ref().map(|data| data.as_str().to_owned())
    };
    let long = "x".repeat(1_024);
    assert_eq!(data(json!({ "name": "Ada", "picture": long, "id": 1 })).as_deref(), Some(r#"{"id":1,"name":"Ada"}"#));
    assert_eq!(data(json!(long)), None);
}

#[test]
fn a_passphrase_is_accepted_as_a_hub_secret_but_a_public_key_in_any_form_is_not() {
    let passphrase = "a long passphrase that has been in use for years";
    let keys = KeySet::secret_or_keys(format!("{passphrase}\r\n").as_bytes()).expect("a secret");
    let key = EncodingKey::from_secret(passphrase.as_bytes()).expect("a key");
    let token = jsonwebtoken::encode(&Header::default(), &json!({ "exp": NOW_SECONDS + 60 }), &key).expect("signed");
    assert!(verifier(keys).verify(&token, now()).is_ok());
    assert!(matches!(KeySet::secret_or_keys(b"a short one"), Err(KeyError::Short { .. })));

    let pem = Pair::ed().public;
    for text in [
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ada@laptop",
        &format!("{pem:?}"),
        &format!("key: {}", pem.replace(['\r', '\n'], " ")),
        &format!("'{}'", json!({ "kty": "OKP", "x": "a key with a space, of more than 32 bytes" })),
        &pem.lines().filter(|line| !line.starts_with('-')).collect::<String>(),
        "two lines of text\nthat are longer than 32 bytes",
    ] {
        let is_secret =
            KeySet::secret_or_keys(text.as_bytes()).is_ok_and(|keys| keys.public().hashes().next().is_none());
        assert!(!is_secret, "{text}");
    }
}

#[test]
fn a_secret_may_begin_with_a_brace_unless_it_resembles_json() {
    let random = "x7#k2+q!9^z4&m*1w=8r@5t-3y_6u%0i";
    for parse in [KeySet::secret, KeySet::secret_or_keys] {
        let texts = [format!("{{{random}"), format!("{{\"n\":\"{random}"), format!("{{n:{random}}}")];
        assert_eq!(texts.map(|text| parse(text.as_bytes()).is_ok()), [true, false, false]);
    }
}

#[test]
fn a_key_fingerprint_is_an_hmac_of_the_cluster_id_and_keys_from_a_jwks_url_have_none() {
    let cluster = Uuid::from_bytes([b'c'; 16]);
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), b"repl key check valuecccccccccccccccc");
    let expected = u64::from_be_bytes(tag.as_ref()[..8].try_into().expect("eight bytes"));
    let verifier = hmac_verifier();
    assert_eq!(verifier.key_check_values(cluster), Some([expected].into()));

    verifier.enable_jwks_refresh();
    assert_eq!(verifier.key_check_values(cluster), None);
}

#[test]
fn an_rsa_key_has_the_same_check_value_in_pem_and_as_a_jwk() {
    let pair = Pair::rsa();
    let der = ::pem::parse(&pair.public).expect("PEM").into_contents();
    let jwk = json!({ "kty": "RSA", "n": BASE64_URL_SAFE_NO_PAD.encode(&der[MODULUS_OFFSET..][..256]), "e": "AQAB" });
    let from_jwk = KeySet::parse(jwk.to_string().as_bytes()).expect("a key");
    assert_eq!(from_jwk.check_values(Uuid::nil()), pair.keys().check_values(Uuid::nil()));
}
