//! Signs tokens for nodes that have [`SECRET`].

use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

pub(crate) const SECRET: &str = "the-secret-of-tokens-that-only-tests-use";

/// Signs a token that is valid for an hour. `permissions` is its `repl` claim.
pub(crate) fn sign(subject: &str, permissions: &Value) -> String {
    let now = jiff::Timestamp::now().as_second();
    let claims = json!({ "sub": subject, "iat": now, "exp": now + 3600, "repl": permissions });
    let key = EncodingKey::from_secret(SECRET.as_bytes()).expect("a key");
    jsonwebtoken::encode(&Header::default(), &claims, &key).expect("signed")
}
