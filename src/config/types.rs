//! Types of settings: numbers, strings, paths, durations, sizes.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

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
#[must_use]
pub fn duration(text: &str) -> Option<Duration> {
    Duration::parse(text)
}

impl ParseValue for Duration {
    const NAME: &str = "TIME";
    const EXPECTED: &str = "a duration with its unit, such as 500ms, 15s, 10m, 24h, 7d or 1h30m";

    fn parse(text: &str) -> Option<Self> {
        if text.is_empty() {
            return None;
        }

        let mut rest = text;
        let mut total_ms = 0_u64;
        while !rest.is_empty() {
            let unit_at = rest.find(|character: char| !character.is_ascii_digit())?;
            let (number, from_unit) = rest.split_at(unit_at);
            let number_at = from_unit.find(|character: char| character.is_ascii_digit()).unwrap_or(from_unit.len());
            let (unit, after) = from_unit.split_at(number_at);

            let unit_ms = match unit {
                "ms" => 1,
                "s" => 1_000,
                "m" => 60_000,
                "h" => 3_600_000,
                "d" => 86_400_000,
                _ => return None,
            };
            total_ms = total_ms.checked_add(number.parse::<u64>().ok()?.checked_mul(unit_ms)?)?;
            rest = after;
        }
        Some(Self::from_millis(total_ms))
    }
}

/// A number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(u64);

impl Size {
    #[must_use]
    pub const fn new(bytes: u64) -> Self {
        Self(bytes)
    }

    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.0
    }
}

/// Parses a number of bytes as in settings: `64KiB`.
#[must_use]
pub fn size(text: &str) -> Option<Size> {
    Size::parse(text)
}

impl ParseValue for Size {
    const NAME: &str = "SIZE";
    const EXPECTED: &str = "a number of bytes, such as 65536, 64KiB, 16MiB or 1GB";

    fn parse(text: &str) -> Option<Self> {
        let unit_at = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = text.split_at(unit_at);
        let unit: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
            "" | "b" => 1,
            "kb" => 1_000,
            "mb" => 1_000_000,
            "gb" => 1_000_000_000,
            "kib" => 1 << 10,
            "mib" => 1 << 20,
            "gib" => 1 << 30,
            // A unit such as `K` is ambiguous: it could mean 1,000 or 1,024.
            _ => return None,
        };
        number.parse::<u64>().ok()?.checked_mul(unit).map(Self)
    }
}

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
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
        assert_eq!(ms("1h30m"), Some(5_400_000));
        assert_eq!(ms("7d"), Some(604_800_000));
        for text in ["", "15", "s", "1.5s", "-1s", "1 s", "1y", "10m5", "18446744073709551615d", "1sä"] {
            assert_eq!(ms(text), None, "{text}");
        }
    }

    #[test]
    fn the_unit_of_a_size_must_be_unambiguous() {
        let bytes = |text: &str| Size::parse(text).map(Size::bytes);
        assert_eq!(bytes("65536"), Some(65_536));
        assert_eq!(bytes("64KiB"), Some(65_536));
        assert_eq!(bytes("64 kib"), Some(65_536));
        assert_eq!(bytes("1GB"), Some(1_000_000_000));
        for text in ["", "B", "64K", "-1", "1.5MiB", "1TiB?", "18446744073709551615KiB", "٣KiB"] {
            assert_eq!(bytes(text), None, "{text}");
        }
    }
}
