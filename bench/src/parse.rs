//! Parsers for the values of options. An error says what was expected.

use std::ops::RangeInclusive;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::value_parser;

use crate::load::message::PayloadCodec;

pub(crate) fn count(text: &str) -> Result<usize, String> {
    text.parse().ok().filter(|count| *count > 0).ok_or_else(|| "a whole number above zero".to_owned())
}

pub(crate) fn value_bytes(text: &str) -> Result<usize, String> {
    let bytes = count(text)?;
    if bytes < PayloadCodec::LEN_BYTES_MIN {
        return Err(format!("at least {}: a value contains its send time", PayloadCodec::LEN_BYTES_MIN));
    }
    Ok(bytes)
}

pub(crate) fn seconds(text: &str) -> Result<f64, String> {
    number_in(0.0..=86_400.0, text)
}

pub(crate) fn rate(text: &str) -> Result<f64, String> {
    number_in(0.1..=1e6, text)
}

pub(crate) fn cores(text: &str) -> Result<f64, String> {
    number_in(0.01..=64.0, text)
}

pub(crate) fn round_trip_ms(text: &str) -> Result<f64, String> {
    number_in(0.0..=1_000.0, text)
}

pub(crate) fn percent() -> impl TypedValueParser<Value = u8> {
    value_parser!(u8).range(..=100)
}

/// Parses the name of one of these values.
pub(crate) fn one_of<T: Copy + Send + Sync>(
    values: &'static [T],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let by_name = move |text: String| *values.iter().find(|value| name(**value) == text).expect("the name was checked");
    PossibleValuesParser::new(values.iter().copied().map(name)).map(by_name)
}

fn number_in(range: RangeInclusive<f64>, text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("a number from {} to {}", range.start(), range.end()))
}
