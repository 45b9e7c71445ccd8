//! Published values. Each contains its publisher, number and send time, and can be checked for damage.
//!
//! Subscribers use publisher and number to check order and completeness, since not every system numbers its messages.

use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memchr::memmem::Finder;

use super::text;

/// Time since the load started, shared by publishers and subscribers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(self) -> Duration {
        self.0.elapsed()
    }

    pub(crate) fn now_us(self) -> u64 {
        u64::try_from(self.now().as_micros()).unwrap_or(u64::MAX)
    }
}

/// The publisher of a value, and its number among that publisher's values, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SequenceTag {
    pub(crate) publisher: usize,
    pub(crate) number: u64,
}

/// Writes and parses values of one length: `{"w":<publisher>,"n":<number>,"t":<microseconds>,"p":"<text>"}`.
/// As in a chat, each value has a different text.
#[derive(Clone, Debug)]
pub(crate) struct PayloadCodec {
    len_bytes: usize,
    /// The text of each value is a slice of this string.
    texts: Arc<str>,
    begin: Finder<'static>,
}

const BEGIN: &str = r#"{"w":"#;
const NUMBER: &str = r#","n":"#;
const TIME: &str = r#","t":"#;
const TEXT: &str = r#","p":""#;
const END: &str = r#""}"#;

/// The number of offsets in `texts` at which a value's text may start. It far exceeds the 32 KiB window in which gzip
/// finds repetitions, so values don't compress unrealistically well.
const TEXT_STARTS: usize = 1024 * 1024;

impl PayloadCodec {
    /// The shortest value, which has room for the longest numbers and some text.
    pub(crate) const LEN_BYTES_MIN: usize = 80;

    /// Creates a codec for values of this length, or of [`Self::LEN_BYTES_MIN`] if that is more.
    pub(crate) fn new(len_bytes: usize) -> Self {
        let len_bytes = len_bytes.max(Self::LEN_BYTES_MIN);
        Self { len_bytes, texts: text::generate(TEXT_STARTS + len_bytes).into(), begin: Finder::new(BEGIN) }
    }

    /// Writes a value with this send time.
    pub(crate) fn write(&self, tag: SequenceTag, sent_us: u64, out: &mut String) {
        let from = out.len();
        let SequenceTag { publisher, number } = tag;
        let _ = write!(out, "{BEGIN}{publisher}{NUMBER}{number}{TIME}{sent_us}{TEXT}");

        let text = self.text(tag, out.len() - from);
        out.push_str(text);
        out.push_str(END);
    }

    /// The tag of the value in an event.
    pub(crate) fn tag(&self, event: &[u8]) -> Option<SequenceTag> {
        parse_tag(event.get(self.begin.find(event)?..)?).map(|(tag, _)| tag)
    }

    /// Parses the tags of all values in an event. A damaged value yields `None`.
    pub(crate) fn tags(&self, event: &[u8]) -> impl Iterator<Item = Option<SequenceTag>> {
        self.begin.find_iter(event).map(|at| parse_tag(event.get(at..)?).map(|(tag, _)| tag))
    }

    /// Parses the send time of the value in an event. Returns `None` if the value is damaged.
    pub(crate) fn sent_us(&self, event: &[u8]) -> Option<u64> {
        let value = event.get(self.begin.find(event)?..)?;
        let (tag, rest) = parse_tag(value)?;
        let (sent_us, rest) = number(rest.strip_prefix(TIME.as_bytes())?)?;
        let rest = rest.strip_prefix(TEXT.as_bytes())?;

        let text = self.text(tag, value.len() - rest.len());
        rest.strip_prefix(text.as_bytes())?.starts_with(END.as_bytes()).then_some(sent_us)
    }

    /// The text that fills a value to its length.
    fn text(&self, tag: SequenceTag, written: usize) -> &str {
        let len = self.len_bytes.saturating_sub(written + END.len());
        let start = fastrand::Rng::with_seed(tag.number ^ ((tag.publisher as u64) << 48)).usize(..TEXT_STARTS);
        self.texts.get(start..start + len).unwrap_or_default()
    }
}

/// Parses the tag at the start of a value, and returns the rest.
fn parse_tag(value: &[u8]) -> Option<(SequenceTag, &[u8])> {
    let (publisher, rest) = number(value.strip_prefix(BEGIN.as_bytes())?)?;
    let (number, rest) = number(rest.strip_prefix(NUMBER.as_bytes())?)?;
    Some((SequenceTag { publisher: usize::try_from(publisher).ok()?, number }, rest))
}

/// Parses the number at the start of a text, and returns the rest.
fn number(text: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = None;
    let mut rest = text;
    while let Some((digit, tail)) = rest.split_first()
        && digit.is_ascii_digit()
    {
        number = Some(number.unwrap_or(0_u64).checked_mul(10)?.checked_add(u64::from(digit - b'0'))?);
        rest = tail;
    }
    Some((number?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: SequenceTag = SequenceTag { publisher: 31, number: 42 };

    fn event(codec: &PayloadCodec, sent_us: u64) -> String {
        let mut event = r#"data: {"id":"k-1","topic":"bench","seq":7,"value":"#.to_owned();
        codec.write(TAG, sent_us, &mut event);
        event + r#","headers":{}}"#
    }

    #[test]
    fn a_payload_has_the_given_length_and_contains_its_sequence_tag_and_send_time() {
        for len in [80, 150, 5_000] {
            let codec = PayloadCodec::new(len);
            for sent_us in [0, 7, 1_234_567, u64::MAX / 10] {
                let mut value = String::new();
                codec.write(TAG, sent_us, &mut value);
                assert_eq!(value.len(), len);
                assert!(serde_json::from_str::<serde_json::Value>(&value).is_ok());
                let event = event(&codec, sent_us);
                assert_eq!(codec.sent_us(event.as_bytes()), Some(sent_us));
                assert_eq!(codec.tag(event.as_bytes()), Some(TAG));
            }
        }
    }

    #[test]
    fn a_corrupt_payload_fails_to_decode() {
        let codec = PayloadCodec::new(80);
        let good = event(&codec, 1_000);
        let start = good.find(BEGIN).expect("a value");
        let end = good.find(",\"headers\"").expect("its end");
        for at in start..end {
            let mut damaged = good.clone().into_bytes();
            damaged[at] = b'~';
            assert_eq!(codec.sent_us(&damaged), None, "byte {at}");
        }
        for empty in [&b""[..], br#"{"w":"#, br#"{"w":1,"#, br#"{"w":1,"n":}"#] {
            assert_eq!(codec.tag(empty), None);
        }
    }
}
