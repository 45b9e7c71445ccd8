//! Unknown query parameters in a stream's URL.
//!
//! Service workers, caches and libraries add parameters to the URL that a page has asked for, and an `EventSource` that
//! gets a 400 never reconnects. So on streams an unknown parameter is ignored, unless it was probably meant for the
//! broker: a misspelt parameter, or a token.

use crate::domain::EventId;
use crate::http::Problem;
use crate::http::query::{self, Parameters};
use crate::http::routes::start_position;

/// Every parameter of `/sse`.
const KNOWN_PARAMETERS: [&str; 11] =
    ["after", "as", "compress", "format", "lastEventId", "match", "presence", "tail", "ticket", "topic", "user"];

/// What the command line, the TypeScript client and other brokers call `after`.
pub(super) const AFTER_SYNONYMS: [&str; 5] = ["cursor", "from", "offset", "since", "start"];

/// Names under which tokens are put into URLs: by RFC 6750 (section 2.3), by Mercure, and by convention.
const TOKEN_PARAMETER_NAMES: [&str; 4] = ["access_token", "authorization", "jwt", "token"];

/// Takes the last event id from the query. Polyfills put it there, because sending `Last-Event-ID` to another origin
/// needs a preflight. event-source-polyfill and reconnecting-eventsource call it `lastEventId`, amvtek's
/// eventsource-polyfill calls it `evs_last_event_id`, and many Mercure clients use `Last-Event-ID`. If there are
/// several, the last is the newest.
pub(super) fn take_last_event_id(parameters: &mut Parameters) -> Option<EventId> {
    let is_last_event_id = |name: &str| {
        let letters: String = name.chars().filter(char::is_ascii_alphabetic).collect();
        let letters = letters.to_ascii_lowercase();
        letters.strip_prefix("evs").unwrap_or(&letters) == "lasteventid"
    };
    let ids = parameters.take_matching(is_last_event_id);
    ids.into_iter().filter_map(|(_, id)| start_position::parse_last_event_id(&id)).next_back()
}

/// Ignores all remaining parameters.
///
/// # Errors
/// One of them resembles a parameter of the broker, or is a token.
pub(super) fn discard_remaining(parameters: &mut Parameters) -> Result<(), Problem> {
    parameters
        .take_matching(|_| true)
        .into_iter()
        .try_for_each(|(name, value)| reject_token_or_misspelling(&name, &value))
}

/// Discards the parameters that no stream route defines. Fails if one looks like a misspelling or a token.
pub(super) fn discard_unknown(parameters: &mut Parameters) -> Result<(), Problem> {
    let unknown = parameters.take_matching(|name| !KNOWN_PARAMETERS.contains(&name));
    unknown.into_iter().try_for_each(|(name, value)| reject_token_or_misspelling(&name, &value))
}

fn reject_token_or_misspelling(name: &str, value: &[u8]) -> Result<(), Problem> {
    let refuse = |advice: &str| Err(query::invalid_with_advice(name, advice));
    if TOKEN_PARAMETER_NAMES.iter().any(|token| name.eq_ignore_ascii_case(token)) || is_jwt(value) {
        return refuse("URLs end up in logs. Send the token as `Authorization: Bearer …`, or get a `ticket` for it.");
    }
    if let Some(parameter) = parameter_for_synonym(name, value) {
        return refuse(&format!("did you mean `{parameter}`?"));
    }
    match KNOWN_PARAMETERS.iter().find(|parameter| is_similar(name, parameter)) {
        Some(parameter) if *parameter == name => refuse("this route doesn't have it, but `/sse` does."),
        Some(parameter) => refuse(&format!("did you mean `{parameter}`?")),
        None => Ok(()),
    }
}

/// Maps another tool's parameter name to ours, but only if the value fits too: `from=newsletter` is not meant for us.
fn parameter_for_synonym(name: &str, value: &[u8]) -> Option<&'static str> {
    let value = std::str::from_utf8(value).ok()?;
    match name {
        "last" => value.parse::<u16>().is_ok().then_some("tail"),
        "latest" => matches!(value, "" | "1" | "true").then_some("tail=latest"),
        _ => (AFTER_SYNONYMS.contains(&name) && start_position::parse(value).is_ok()).then_some("after"),
    }
}

/// Whether a name may be a misspelling of one of ours: one mistake for every four letters. Several libraries write a
/// list as `topic[]` or `topic[0]`.
pub(super) fn is_similar(name: &str, known_name: &str) -> bool {
    let name = name.split('[').next().unwrap_or_default();
    let mistakes = known_name.len() / 4;
    // Compare lengths first: the edit distance allocates, and takes O(n·m) time.
    name.chars().count().abs_diff(known_name.len()) <= mistakes
        && strsim::osa_distance(&name.to_lowercase(), &known_name.to_lowercase()) <= mistakes
}

/// Whether this looks like a signed token: three parts, of which the first is a JSON object in base64.
fn is_jwt(value: &[u8]) -> bool {
    let token = value.strip_prefix(b"Bearer ").unwrap_or(value);
    token.starts_with(b"eyJ") && token.split(|byte| *byte == b'.').count() == 3
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::ErrorCode;

    #[test]
    fn cache_busting_tracking_and_other_unrelated_query_parameters_are_ignored() {
        let others = "_ cb v t ts _t rnd time cache nocache sw-cache ngsw-bypass utm_source fbclid padding evs_preamble \
                      user_id from form state preference";
        for name in others.split(' ').chain([""]) {
            assert_eq!(reject_token_or_misspelling(name, b"1"), Ok(()), "{name}");
        }
    }

    #[test]
    fn a_misspelt_parameter_is_refused_with_the_right_name() {
        for (names, meant) in [
            ("topci topics Topic topic[] topic[0]", "topic"),
            ("mathc", "match"),
            ("aftr afetr", "after"),
            ("presense", "presence"),
            ("tails", "tail"),
            ("lastEvntId", "lastEventId"),
            ("AS", "as"),
        ] {
            for name in names.split(' ') {
                let expected = format!("Parameter `{name}`: did you mean `{meant}`?");
                let expected = Problem::new(ErrorCode::InvalidQuery, expected).with("parameter", name);
                assert_eq!(reject_token_or_misspelling(name, b"1"), Err(expected));
            }
        }
    }

    #[test]
    fn a_synonym_such_as_since_maps_to_the_real_parameter_only_if_its_value_is_valid_for_it() {
        let meant = [("from", "earliest"), ("since", "10m"), ("last", "5"), ("from", "mail"), ("last", "page")];
        let meant = meant.map(|(name, value)| parameter_for_synonym(name, value.as_bytes()));
        assert_eq!(meant, [Some("after"), Some("after"), Some("tail"), None, None]);
    }

    #[test]
    fn a_token_in_the_query_string_is_refused_under_any_parameter_name() {
        let jwt = "eyJhbGciOiJIUzI1NiJ9.e30.x";
        for (name, value) in [("token", "x"), ("Access_Token", "x"), ("authorization", ""), ("s", jwt)] {
            let code = reject_token_or_misspelling(name, value.as_bytes()).map_err(|problem| problem.error_code());
            assert_eq!(code, Err(ErrorCode::InvalidQuery), "{name}");
        }
        assert!(reject_token_or_misspelling("auth", format!("Bearer {jwt}").as_bytes()).is_err());
    }
}
