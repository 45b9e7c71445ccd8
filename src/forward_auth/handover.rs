//! Hands the result of a session check over from a poll or stream that sets cookies to the client's next request.
//!
//! That request has the new cookies, and may reach another node. It must not cause another call, which would set cookies
//! again.
//!
//! Only the response's own browser knows the handover's id. The cookies merely show whether its session is still the same.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reqwest::header::{COOKIE, HeaderValue};
use serde::{Deserialize, Serialize};

use super::{Session, X_FORWARDED_FOR};
use crate::auth::{Credential, Fingerprint};
use crate::domain::Timestamp;

/// How long the next request may take to arrive.
const LIFETIME: Duration = Duration::from_secs(10);

/// How the name of a cookie begins that says where a handover is kept.
pub(crate) const HANDOVER_COOKIE_PREFIX: &str = "repl-handover-";

/// The requests between which a handover is valid.
#[derive(Debug)]
pub(crate) struct HandoverScope {
    /// What a client's consecutive requests share, including the parameters that select topics and users.
    pub(crate) series: String,
    /// The query of this request.
    pub(crate) query: String,
}

#[derive(Serialize, Deserialize)]
struct Handover<User> {
    /// The sessions with which the next request may arrive.
    keys: Vec<Fingerprint>,
    /// The cookies that the application has set. A request that has all of them is of the same session, whatever else
    /// has changed: some load balancers replace a cookie of their own in every response.
    set_cookies: Vec<Fingerprint>,
    until: Timestamp,
    /// `None` if nobody is signed in.
    user: Option<User>,
}

/// A user as a node of 0.10.0 expects them, with a member that was true for every session.
#[derive(Serialize)]
struct SentUser<'a> {
    #[serde(flatten)]
    credential: &'a Credential,
    is_personal: bool,
}

/// Cookies by name and value. A name may occur twice, for different paths.
type Cookies<'a> = BTreeMap<&'a [u8], Vec<&'a [u8]>>;

impl Session {
    /// Encodes the `user` for the request that follows this one, whose response has these `Set-Cookie` values.
    pub(crate) fn hand_over(
        &self,
        scope: &HandoverScope,
        user: Option<&Credential>,
        set_cookies: &[HeaderValue],
    ) -> Option<String> {
        let pairs = set_cookies.iter().filter_map(|line| pair(line.as_bytes().split(|byte| *byte == b';').next()?));
        let updates: BTreeMap<_, _> = pairs.collect();
        let key_after = |is_applied: &dyn Fn(&[u8]) -> bool| {
            let mut cookies = self.cookies();
            for (name, value) in updates.iter().filter(|(name, _)| is_applied(name)) {
                cookies.insert(name, vec![value]);
            }
            self.handover_key(scope, &cookies)
        };

        // A browser doesn't send a cookie back that is for another path or domain, or has expired.
        let all_but_one = updates.keys().map(|ignored| key_after(&|name| name != *ignored));
        let keys = [key_after(&|_| true), key_after(&|_| false)].into_iter().chain(all_but_one).collect();
        let stored = updates.iter().filter(|(_, value)| !value.is_empty());
        let set_cookies = stored.map(|(name, value)| cookie_key(scope, name, &[value])).collect();

        let expires_at = user.and_then(|user| user.expires_at).unwrap_or(Timestamp::MAX);
        let until = expires_at.min(Timestamp::now().plus(LIFETIME));
        let user = user.map(|credential| SentUser { credential, is_personal: true });
        serde_json::to_string(&Handover { keys, set_cookies, until, user }).ok()
    }

    /// Decodes the user that the previous request has handed over. Returns `None` unless this one has the same session.
    pub(crate) fn take_over(&self, scope: &HandoverScope, handover: &str) -> Option<Option<Arc<Credential>>> {
        let Handover::<Credential> { keys, set_cookies, until, user } = serde_json::from_str(handover).ok()?;
        let cookies = self.cookies();
        let sent: Vec<_> = cookies.iter().map(|(name, values)| cookie_key(scope, name, values)).collect();

        let has_set_cookies = !set_cookies.is_empty() && set_cookies.iter().all(|cookie| sent.contains(cookie));
        let is_same_session = has_set_cookies || keys.contains(&self.handover_key(scope, &cookies));
        (is_same_session && Timestamp::now() < until).then(|| user.map(Arc::new))
    }

    fn cookies(&self) -> Cookies<'_> {
        let line = self.headers.get(COOKIE).map(HeaderValue::as_bytes).unwrap_or_default();
        let mut cookies = Cookies::new();
        for (name, value) in line.split(|byte| *byte == b';').filter_map(pair) {
            cookies.entry(name).or_default().push(value);
        }
        cookies
    }

    /// A hash of this request's series and credentials, if it had these cookies.
    fn handover_key(&self, HandoverScope { series, query }: &HandoverScope, cookies: &Cookies<'_>) -> Fingerprint {
        // An empty value deletes a cookie.
        let cookies: Vec<_> =
            cookies.iter().filter(|(_, values)| values.iter().any(|value| !value.is_empty())).collect();

        // A header such as `X-Original-URI` differs for each request, but the series has the topics in it.
        let others = self.headers.iter().filter(|(name, _)| *name != COOKIE && *name != X_FORWARDED_FOR);
        let others: Vec<_> = others.map(|(name, value)| (name, without_query(value, query))).collect();
        Fingerprint::of(&format!("{series} {cookies:?} {others:?}"))
    }
}

/// Removes the node's own cookies from a `Cookie` header, since they are no part of a session. Returns `None` if it has no
/// others.
pub(super) fn application_cookies(header: &[u8]) -> Option<Vec<u8>> {
    let is_own = |cookie: &[u8]| cookie.trim_ascii().starts_with(HANDOVER_COOKIE_PREFIX.as_bytes());
    let others: Vec<_> = header.split(|byte| *byte == b';').filter(|cookie| !is_own(cookie)).collect();
    (!others.is_empty()).then(|| others.join(&b';').trim_ascii().to_vec())
}

/// A hash of all values that a cookie has in a request of this series.
fn cookie_key(scope: &HandoverScope, name: &[u8], values: &[&[u8]]) -> Fingerprint {
    Fingerprint::of(&format!("{} {name:?} {values:?}", scope.series))
}

fn without_query<'a>(header: &'a HeaderValue, query: &str) -> &'a [u8] {
    let rest = header.as_bytes().strip_suffix(query.as_bytes()).unwrap_or(header.as_bytes());
    rest.strip_suffix(b"?").unwrap_or(rest)
}

fn pair(cookie: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = cookie.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
    parts.next().zip(parts.next())
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderMap;
    use tokio::time::Instant;

    use super::*;

    fn scope(series: &str) -> HandoverScope {
        HandoverScope { series: series.to_owned(), query: "poll=1".to_owned() }
    }

    fn session(cookie: &'static str) -> Session {
        let headers = HeaderMap::from_iter([(COOKIE, HeaderValue::from_static(cookie))]);
        Session { key: Fingerprint::of(cookie), poll_key: None, headers, arrived: Instant::now() }
    }

    #[test]
    fn only_the_next_request_of_the_same_session_takes_a_user_over() {
        let set =
            ["id=ada2; Path=/; HttpOnly", "flash=; Max-Age=0", "refresh=r; Path=/auth"].map(HeaderValue::from_static);
        let handover =
            session("id=ada1; flash=hi; lang=en").hand_over(&scope("7"), Some(&Credential::default()), &set).unwrap();

        for (series, cookie, expected) in [
            ("7", "id=ada2; lang=en; refresh=r", true),
            ("7", "lang=en; id=ada2", true),
            ("7", "id=ada1; flash=hi; lang=en", true),
            ("7", "id=ada2; lang=en; refresh=r; balancer=2", true),
            ("8", "id=ada2; lang=en; refresh=r; balancer=2", false),
            ("7", "id=ada2; id=bob1; lang=en; refresh=r", false),
            ("7", "id=bob1; lang=en; refresh=r", false),
            ("8", "id=ada2; lang=en", false),
            ("7", "id=bob1; lang=en", false),
            ("7", "id=ada2; id=bob1; lang=en", false),
            ("7", "lang=en; refresh=r", false),
        ] {
            assert_eq!(session(cookie).take_over(&scope(series), &handover).is_some(), expected, "{series}: {cookie}");
        }
    }
}
