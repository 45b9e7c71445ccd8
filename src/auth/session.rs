//! The claims of a session, with which the application answers a call to its auth URL.

use std::time::Duration;

use thiserror::Error;

use super::claims::Claims;
use super::raw_claims::{AnyDate, BadClaim, NumericDate, RawClaims, is_null_or_empty_array};
use super::{Credential, Rights, TokenRules};
use crate::domain::{Timestamp, json_error};

/// The lifetime of claims whose `exp` exceeds the maximum. Such an `exp` is usually the end of the whole session, and
/// the user may sign out long before it.
const CAPPED_LIFETIME: Duration = Duration::from_secs(300);

/// Why the claims of a session are refused.
#[derive(Debug, Error)]
pub(crate) enum SessionError {
    #[error("the response is not a JSON object: {0}")]
    Json(String),
    #[error(transparent)]
    Claim(#[from] BadClaim),
}

/// Checks the claims of a session. Returns `None` if nobody is signed in. The claims need no signature, audience or
/// issuer, because they come directly from the configured auth URL.
pub(super) fn accept(
    json: &[u8],
    rules: &TokenRules,
    anonymous: &Rights,
    requested_at: Timestamp,
    now: Timestamp,
) -> Result<Option<Credential>, SessionError> {
    if is_null_or_empty_array(json) {
        return Ok(None);
    }

    let mut raw: RawClaims = serde_json::from_slice(json).map_err(|error| SessionError::Json(json_error(&error)))?;
    let expires_at = match raw.get("exp")? {
        Some(AnyDate(time)) if time > now.plus(rules.life_max) => now.plus(CAPPED_LIFETIME.min(rules.life_max)),
        Some(AnyDate(time)) if time > now => time,
        _ => return Err(raw.bad_claim("exp", &"expected a time in the future, in seconds since 1970").into()),
    };

    raw.remove("exp");
    let mut claims = Claims::read(&raw, "sub")?;
    claims.aud = None;
    claims.exp = Some(NumericDate(expires_at));
    claims.iat.get_or_insert(NumericDate(requested_at));

    let rules = TokenRules { life_max: rules.life_max, inboxes: rules.inboxes, ..TokenRules::default() };
    let mut credential = claims.accept(&rules, now).map_err(|error| raw.bad_claim(error.claim(), &error))?;
    credential.is_backend = false;
    credential.add_guest_rights(anonymous);
    Ok(Some(credential))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Pattern, TopicName};

    const NOW_SECONDS: u64 = 1_800_000_000;

    /// Returns the session's subject, remaining seconds and readable topics, or the error.
    fn check(json: &str) -> String {
        let now = Timestamp::from_millis(NOW_SECONDS * 1_000);
        match accept(json.as_bytes(), &TokenRules::default(), &Rights::default(), now, now) {
            Ok(None) => "nobody".to_owned(),
            Ok(Some(credential)) => {
                let left = credential.expires_at.expect("it expires").since(now).as_secs();
                let topics: Vec<_> = credential.rights.subscribe.iter().map(|pattern| pattern.as_str()).collect();
                format!("{} {left} {topics:?}", credential.identity.subject.as_deref().unwrap_or("-"))
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn session_claims_are_accepted_with_the_json_quirks_of_web_frameworks() {
        for (json, expected) in [
            (r#"{"sub":42,"exp":1800000060,"repl":{"subscribe":["a:{sub}"]}}"#, r#"42 60 ["a:42"]"#),
            (r#"{"sub":"a","exp":"1800000060","repl":[]}"#, "a 60 []"),
            (r#"{"sub":null,"exp":"2027-01-15T09:02:00.000000+01:00","repl":null}"#, "- 120 []"),
            (
                r#"{"sub":"a","exp":1800000060,"repl":{"subscribe":{"0":"x","2":"z"},"publish":null}}"#,
                r#"a 60 ["x", "z"]"#,
            ),
            (r#"{"sub":"a","exp":1800000060,"aud":"app","client_id":"web"}"#, "a 60 []"),
            (r#"{"sub":"a","exp":1801209600}"#, "a 300 []"),
            (r#"{"sub":"a","exp":1800000060000}"#, "a 300 []"),
            ("null", "nobody"),
            (" [ ]\n", "nobody"),
        ] {
            assert_eq!(check(json), expected, "{json}");
        }
    }

    #[test]
    fn a_guest_session_does_not_count_as_a_backend() {
        let now = Timestamp::from_millis(NOW_SECONDS * 1_000);
        let anonymous = Rights { publish: vec![Pattern::all()], ..Rights::default() };
        let session =
            |json: &str| accept(json.as_bytes(), &TokenRules::default(), &anonymous, now, now).unwrap().unwrap();
        let guest = session(r#"{"sub":null,"exp":1800000060}"#);
        assert!(!guest.acts_for_all_users() && !guest.is_publisher());

        let admin = session(r#"{"sub":"a","exp":1800000060,"repl":{"admin":true,"publish":["room"]}}"#);
        assert!(!admin.is_backend_in(&TopicName::parse("room").unwrap()));
    }

    #[test]
    fn an_invalid_session_claim_is_reported_with_its_name_and_value() {
        for (json, expected) in [
            (r#"{"sub":"a"}"#, "`exp` is missing: "),
            (r#"{"sub":"a","exp":300}"#, "`exp` is 300: "),
            (r#"{"sub":"a","exp":"tomorrow"}"#, r#"`exp` is "tomorrow": "#),
            (r#"{"sub":{"id":1},"exp":1800000060}"#, r#"`sub` is {"id":1}: "#),
            (r#"{"sub":1.5,"exp":1800000060}"#, "`sub` is 1.5: "),
            (r#"{"sub":"","exp":1800000060}"#, r#"`sub` is "": "#),
            (r#"{"exp":1800000060,"repl":["news"]}"#, r#"`repl` is ["news"]: expected an object"#),
            (r#"{"exp":1800000060,"repl":{"read":[]}}"#, r#"`repl` is {"read":[]}: unknown field `read`"#),
            (
                r#"{"exp":1800000060,"repl":{"publish":{"a":"b"}}}"#,
                r#"`repl` is {"publish":{"a":"b"}}: `publish`: invalid type"#,
            ),
            (r#"{"exp":1800000060,"repl":{"admin":"yes"}}"#, r#"`repl` is {"admin":"yes"}: `admin`: invalid type"#),
            ("<!DOCTYPE html>", "the response is not a JSON object"),
        ] {
            assert!(check(json).starts_with(expected), "{json}: {}", check(json));
        }
    }
}
