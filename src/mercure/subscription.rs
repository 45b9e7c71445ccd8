//! Mercure's active subscriptions: who subscribes to what, as exposed by the hub's API and events.
//!
//! Each is stored as a presence member (an online user) of the hub's broker topic, which replicates the list.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{PATH, ProtocolVersion, Selector, Syntax};
use crate::domain::{JsonText, MemberData};

/// The JSON-LD context of documents in Mercure 0.x.
const CONTEXT: &str = "https://mercure.rocks/";

/// The characters that are percent-encoded in a subscription's path: all but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// One topic selector of one stream. Stored as the data of a presence member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ActiveSubscription {
    subscriber: String,
    syntax: Syntax,
    /// The state machine indexes subscriptions by this JSON field, so it must not be renamed.
    selector: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Value>,
}

/// A JSON document of either protocol version.
#[derive(Serialize)]
struct Document<'a, T> {
    #[serde(rename = "@context", skip_serializing_if = "Option::is_none")]
    context: Option<&'static str>,
    id: String,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(flatten)]
    content: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a Value>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Single<'a> {
    V0 {
        subscriber: &'a str,
        topic: &'a str,
        active: bool,
        #[serde(rename = "lastEventID", skip_serializing_if = "Option::is_none")]
        last_event_id: Option<&'a str>,
    },
    V1 {
        subscriber: &'a str,
        r#match: &'a str,
        match_type: Syntax,
        active: bool,
    },
}

#[derive(Serialize)]
struct Collection<'a> {
    #[serde(rename = "lastEventID", skip_serializing_if = "Option::is_none")]
    last_event_id: Option<&'a str>,
    subscriptions: Vec<Document<'a, Single<'a>>>,
}

impl ActiveSubscription {
    pub(crate) fn new(subscriber: &str, selector: &Selector, payload: Option<Value>) -> Self {
        Self {
            subscriber: subscriber.to_owned(),
            syntax: selector.syntax(),
            selector: selector.as_str().to_owned(),
            payload,
        }
    }

    /// Encodes the subscription as presence data, and returns whether its payload is complete. An oversized payload is
    /// [trimmed](MemberData::trimmed). Returns `None` if the subscription is too large even without a payload.
    pub(crate) fn into_member_data(mut self) -> Option<(MemberData, bool)> {
        if let Some(whole) = self.to_member_data() {
            return Some((whole, true));
        }

        let payload = self.payload.take()?;
        let without_payload = self.to_member_data()?;
        let room = MemberData::LEN_BYTES_MAX.saturating_sub(without_payload.as_str().len() + r#","payload":"#.len());
        self.payload = MemberData::trimmed(payload, room);
        Some((self.to_member_data().unwrap_or(without_payload), false))
    }

    fn to_member_data(&self) -> Option<MemberData> {
        MemberData::new(JsonText::parse(&to_json(self)).ok()?).ok()
    }

    pub(crate) fn from_json(member_data: &str) -> Option<Self> {
        serde_json::from_str(member_data).ok()
    }

    /// The selector and the payload, by which a page recognises a user's subscription after a reload. `None` without a
    /// payload.
    pub(crate) fn into_selector_and_payload(self) -> Option<(String, String)> {
        Some((self.selector, self.payload?.to_string()))
    }

    /// The protocol version that the subscriber uses.
    pub(super) fn version(&self) -> ProtocolVersion {
        if self.syntax == Syntax::Template { ProtocolVersion::V0 } else { ProtocolVersion::V1 }
    }

    /// The subscription's URL path, which is also the topic of its events.
    pub(super) fn id(&self) -> String {
        path_of(self.segments())
    }

    fn segments(&self) -> impl Iterator<Item = &str> {
        let match_type = match self.syntax {
            Syntax::Template => None,
            Syntax::Exact => Some("exact"),
            Syntax::UrlPattern => Some("urlpattern"),
        };
        match_type.into_iter().chain([self.selector.as_str(), &self.subscriber])
    }

    pub(super) fn to_document(&self, active: bool, last_event_id: Option<&str>) -> String {
        to_json(&self.document(active, last_event_id))
    }

    fn document<'a>(&'a self, active: bool, last_event_id: Option<&'a str>) -> Document<'a, Single<'a>> {
        let Self { subscriber, syntax, selector, payload } = self;
        let (context, kind, content) = match self.version() {
            ProtocolVersion::V0 => {
                (Some(CONTEXT), "Subscription", Single::V0 { subscriber, topic: selector, active, last_event_id })
            }
            ProtocolVersion::V1 => {
                (None, "subscription", Single::V1 { subscriber, r#match: selector, match_type: *syntax, active })
            }
        };
        Document { context, id: self.id(), kind, content, payload: payload.as_ref() }
    }
}

/// A path at or below `…/subscriptions`. It denotes all subscriptions, the subscriptions of one selector, or a single
/// subscription.
#[derive(Debug)]
pub(crate) struct SubscriptionsPath(Vec<String>);

impl SubscriptionsPath {
    pub(crate) fn parse(path: &str) -> Self {
        let segments = path.strip_prefix(PATH).unwrap_or_default().split('/').skip(2);
        Self(segments.map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned()).collect())
    }

    /// The path as a Mercure topic. A request for the path needs a token that may read this topic.
    pub(crate) fn id(&self) -> String {
        path_of(self.0.iter().map(String::as_str))
    }

    /// The selector that the path names, and the subscriber if it names a single subscription. `None` for all subscriptions.
    pub(crate) fn selector_and_subscriber(&self) -> Option<(&str, Option<&str>)> {
        let has_match_type = self.version()? == ProtocolVersion::V1;
        let mut segments = self.0.iter().map(String::as_str).skip(usize::from(has_match_type));
        Some((segments.next()?, segments.next()))
    }

    /// The protocol version of the subscriptions at this path. In version 1, the path has an extra segment before the
    /// selector, which names the selector's syntax (its "match type").
    fn version(&self) -> Option<ProtocolVersion> {
        match self.0.as_slice() {
            [] => None,
            [first, _] if Syntax::from_match_type(first).is_some() => Some(ProtocolVersion::V1),
            [_] | [_, _] => Some(ProtocolVersion::V0),
            _ => Some(ProtocolVersion::V1),
        }
    }

    /// Renders the JSON document at this path. `all` must include the path's subscriptions as of `last_event_id`, and
    /// may include others. Returns `None` if the path names a single subscription that doesn't exist.
    pub(crate) fn to_document(
        &self,
        all: impl Iterator<Item = ActiveSubscription>,
        last_event_id: &str,
        version: ProtocolVersion,
    ) -> Option<String> {
        let is_single = matches!(self.selector_and_subscriber(), Some((_, Some(_))));
        let required = self.version();
        let is_under_path = |subscription: &ActiveSubscription| {
            required.is_none_or(|required| required == subscription.version())
                && subscription.segments().take(self.0.len()).eq(&self.0)
        };
        let found: Vec<_> = all.filter(is_under_path).collect();
        if is_single {
            return Some(found.first()?.to_document(true, Some(last_event_id)));
        }

        let (context, kind, last_event_id) = match version {
            ProtocolVersion::V0 => (Some(CONTEXT), "Subscriptions", Some(last_event_id)),
            ProtocolVersion::V1 => (None, "subscriptions", None),
        };
        let subscriptions =
            found.iter().map(|subscription| Document { context: None, ..subscription.document(true, None) }).collect();
        let content = Collection { last_event_id, subscriptions };
        Some(to_json(&Document { context, id: self.id(), kind, content, payload: None }))
    }
}

fn path_of<'a>(segments: impl Iterator<Item = &'a str>) -> String {
    segments.fold(format!("{PATH}/subscriptions"), |path, segment| {
        format!("{path}/{}", percent_encode(segment.as_bytes(), ESCAPED))
    })
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys are strings")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_path_of_either_protocol_version_is_parsed_into_selector_and_subscriber() {
        for (rest, expected) in [
            ("", None),
            ("/exact", Some(("exact", None))),
            ("/a%2Fb/ada", Some(("a/b", Some("ada")))),
            ("/exact/a", Some(("a", None))),
            ("/urlpattern/a/ada", Some(("a", Some("ada")))),
        ] {
            let path = SubscriptionsPath::parse(&format!("{PATH}/subscriptions{rest}"));
            assert_eq!(path.selector_and_subscriber(), expected, "{rest}");
        }
    }
}
