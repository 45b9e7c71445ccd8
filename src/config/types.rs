//! Types of settings: numbers, strings, paths, durations, sizes.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use ipnet::IpNet;

use super::value::ParseValue;
use crate::domain::Pattern;

impl ParseValue for u64 {
    const NAME: &str = "COUNT";
    const EXPECTED: &str = "a whole number, 0 or more";

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl ParseValue for f64 {
    const NAME: &str = "NUMBER";
    const EXPECTED: &str = "a number, such as 0.01";

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok().filter(|number: &Self| number.is_finite())
    }
}

impl ParseValue for String {
    const NAME: &str = "TEXT";
    const EXPECTED: &str = "a non-empty string";

    fn parse(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| text.to_owned())
    }
}

impl ParseValue for PathBuf {
    const NAME: &str = "PATH";
    const EXPECTED: &str = "a path";

    fn parse(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| text.into())
    }
}

impl ParseValue for SocketAddr {
    const NAME: &str = "IP:PORT";
    const EXPECTED: &str = "an IP address and a port, such as 127.0.0.1:7375, 0.0.0.0:7375 or [::1]:7375";

    fn parse(text: &str) -> Option<Self> {
        // `localhost` is accepted because it is the only host name that needs no DNS lookup.
        match text.strip_prefix("localhost:") {
            Some(port) => format!("127.0.0.1:{port}").parse().ok(),
            None => text.parse().ok(),
        }
    }
}

impl ParseValue for IpNet {
    const NAME: &str = "NETWORK";
    const EXPECTED: &str = "an IP address or a network, such as 192.0.2.7, 10.0.0.0/8 or fd00::/8";

    fn parse(text: &str) -> Option<Self> {
        let address = text.trim_matches(['[', ']']).parse::<IpAddr>();
        address.map(|address| address.to_canonical().into()).ok().or_else(|| text.parse().ok())
    }
}

/// Parses a duration as in settings: `15m`.
///
/// # Errors
/// What is wrong with the text, such as "is not a duration …".
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    Duration::parse_or_explain(text)
}

/// The time between two repetitions of something that can be turned off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum Interval {
    Every(Duration),
    Never,
}

impl ParseValue for Interval {
    const NAME: &str = Duration::NAME;
    const EXPECTED: &str = "`never`, or a duration with its unit, such as 50s or 10m";

    fn parse(text: &str) -> Option<Self> {
        if text == "never" { Some(Self::Never) } else { Duration::parse(text).map(Self::Every) }
    }

    fn ambiguity(text: &str) -> Option<&'static str> {
        Duration::ambiguity(text)
    }
}

impl ParseValue for Duration {
    const NAME: &str = "TIME";
    const EXPECTED: &str = "a duration with its unit, such as 500ms, 15s, 10m, 24h, 7d or 1h30m";

    fn parse(text: &str) -> Option<Self> {
        // A bare zero needs a unit too, since it often stands for "no limit" or "the beginning".
        if text == "0" || has_split_number(text) || Self::ambiguity(text).is_some() {
            return None;
        }
        // Durations are added to timestamps, which count whole milliseconds.
        let is_millis = |time: &Duration| u64::try_from(time.as_millis()).map(Duration::from_millis) == Ok(*time);
        humantime::parse_duration(text).ok().filter(is_millis)
    }

    fn ambiguity(text: &str) -> Option<&'static str> {
        text.split(|letter: char| !letter.is_alphabetic()).find_map(|unit| match unit {
            "M" => Some("M could mean minutes (as in 1m) or months (as in 30d)"),
            _ if unit.starts_with("month") || unit.starts_with('y') => {
                Some("months and years differ in length, so use days (as in 30d)")
            }
            _ => None,
        })
    }
}

/// Whether a dot or a space is within a number. `86.400s` could have a fraction or a thousands separator, and `1 30m`
/// may lack a unit.
fn has_split_number(text: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_digit();
    let words: Vec<_> = text.split_whitespace().collect();
    text.contains('.') || words.array_windows().any(|[one, next]| one.ends_with(is_digit) && next.starts_with(is_digit))
}

/// A number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Size(u64);

impl Size {
    pub(crate) const fn bytes(self) -> u64 {
        self.0
    }
}

/// Parses a number of bytes as in settings: `64KiB`.
///
/// # Errors
/// What is wrong with the text, such as "is not a number of bytes …".
pub(crate) fn size(text: &str) -> Result<Size, String> {
    Size::parse_or_explain(text)
}

impl ParseValue for Size {
    const NAME: &str = "SIZE";
    const EXPECTED: &str = "a number of bytes, such as 65536, 64KiB, 16MiB or 1GB";

    fn parse(text: &str) -> Option<Self> {
        if has_split_number(text) || Self::ambiguity(text).is_some() {
            return None;
        }
        // Web pages put a no-break space before the unit.
        let ByteSize(bytes) = text.replace(char::is_whitespace, " ").parse().ok()?;
        // The library turns a size that is too large into the maximum.
        (bytes < u64::MAX || text.parse() == Ok(bytes)).then_some(Self(bytes))
    }

    fn ambiguity(text: &str) -> Option<&'static str> {
        let ends_with_prefix = text.trim_end().to_ascii_uppercase().ends_with(['K', 'M', 'G', 'T', 'P', 'E']);
        let is_ambiguous = ends_with_prefix && text.parse::<ByteSize>().is_ok();
        is_ambiguous.then_some("the unit could be a power of 1000 (as in KB or MB) or of 1024 (as in KiB or MiB)")
    }
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
#[non_exhaustive]
pub enum LogFormat {
    /// [`Self::Text`] on a terminal, else [`Self::Json`].
    Auto,
    /// Lines for people.
    Text,
    /// One JSON object per line.
    Json,
}

impl ParseValue for LogFormat {
    const NAME: &str = "FORMAT";
    const EXPECTED: &str = "one of auto, text and json";

    fn parse(text: &str) -> Option<Self> {
        match text {
            "auto" => Some(Self::Auto),
            "text" => Some(Self::Text),
            "json" => Some(Self::Json),
            _ => None,
        }
    }
}

impl ParseValue for Pattern {
    const NAME: &str = "PATTERN";
    const EXPECTED: &str = "a pattern for topic names, such as news, news:* or public:**";

    fn parse(text: &str) -> Option<Self> {
        Self::parse(text).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_a_unit() {
        let ms = |text: &str| Duration::parse(text).map(|time| time.as_millis());
        assert_eq!(ms("500ms"), Some(500));
        assert_eq!(ms("0s"), Some(0));
        assert_eq!(ms("15s"), Some(15_000));
        assert_eq!(ms("10m"), Some(600_000));
        assert_eq!(ms("24h"), Some(86_400_000));
        assert_eq!(ms("1h30m"), Some(5_400_000));
        assert_eq!(ms("1h 30m"), Some(5_400_000));
        assert_eq!(ms("7d"), Some(604_800_000));
        for text in [
            "",
            "0",
            "15",
            "s",
            "-1s",
            "1,5s",
            "86.400s",
            "1 30m",
            "5us",
            "10m5",
            "1MB",
            "18446744073709551615s",
            "1sä",
        ] {
            assert_eq!(duration(text), Err(format!("is not {}", Duration::EXPECTED)), "{text}");
        }
    }

    #[test]
    fn a_size_is_a_whole_number_with_an_optional_unit() {
        let bytes = |text: &str| Size::parse(text).map(Size::bytes);
        assert_eq!(bytes("65536"), Some(65_536));
        assert_eq!(bytes("18446744073709551615"), Some(u64::MAX));
        assert_eq!(bytes("1B"), Some(1));
        assert_eq!(bytes("64KiB"), Some(65_536));
        assert_eq!(bytes("64 kib"), Some(65_536));
        assert_eq!(bytes("64\u{a0}KiB"), Some(65_536));
        assert_eq!(bytes("64KB"), Some(64_000));
        assert_eq!(bytes("16MiB"), Some(16_777_216));
        assert_eq!(bytes("1GB"), Some(1_000_000_000));
        for text in ["", "B", "-1", "65.536", "1.5MiB", "1TiB?", "large", "18446744073709551615KiB", "٣KiB"] {
            assert_eq!(size(text), Err(format!("is not {}", Size::EXPECTED)), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_unit_is_refused_with_its_meanings() {
        for text in ["1M", "1 M", "1h30M", "1M30s"] {
            assert!(duration(text).expect_err(text).contains("minutes (as in 1m) or months"), "{text}");
        }
        for text in ["1month", "2 years", "1y"] {
            assert!(duration(text).expect_err(text).contains("use days"), "{text}");
        }
        for text in ["64K", "64 k", "1M", "1m", "2G "] {
            assert!(size(text).expect_err(text).contains("1000 (as in KB or MB) or of 1024"), "{text}");
        }
    }
}
