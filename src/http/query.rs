//! Query strings.

use std::borrow::Cow;
use std::str::FromStr;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use percent_encoding::percent_decode_str;

use super::{ErrorCode, Problem, echo};

/// A route's query. Unknown parameters are refused: a misspelt `?limt=5` would otherwise be ignored. Only streams
/// [ignore](super::routes::subscribe::StreamQuery) some.
#[derive(Debug)]
pub(super) struct QueryString<T>(pub(super) T);

/// A type that can be parsed from query parameters.
pub(super) trait FromParameters: Sized {
    /// Parses this type, and removes the parameters that it uses from `parameters`.
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem>;
}

impl<T: FromParameters, S: Sync> FromRequestParts<S> for QueryString<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let mut parameters = Parameters::parse(parts.uri.query().unwrap_or_default());
        let query = T::from_parameters(&mut parameters)?;
        parameters.reject_remaining()?;
        Ok(Self(query))
    }
}

impl<A: FromParameters, B: FromParameters, C: FromParameters> FromParameters for (A, B, C) {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        Ok((A::from_parameters(parameters)?, B::from_parameters(parameters)?, C::from_parameters(parameters)?))
    }
}

/// Names and values that no route has taken yet, in the order in which they were sent. Values are bytes: whether they
/// are UTF-8 only matters if a route takes them.
#[derive(Debug)]
pub(super) struct Parameters(Vec<(String, Vec<u8>)>);

impl Parameters {
    pub(super) fn parse(query: &str) -> Self {
        let pairs = encoded_pairs(query)
            .map(|(name, value)| (String::from_utf8_lossy(&decode(name)).into_owned(), decode(value).into_owned()));
        Self(pairs.collect())
    }

    /// The values of a parameter that may be repeated.
    pub(super) fn take_all(&mut self, name: &str) -> Result<Vec<String>, Problem> {
        let values = self.0.extract_if(.., |(found, _)| found == name);
        values
            .map(|(_, value)| String::from_utf8(value).map_err(|_| invalid(name, "percent-encode it as UTF-8")))
            .collect()
    }

    /// All parameters whose names match, with their values as bytes.
    pub(super) fn take_matching(&mut self, is_wanted: impl Fn(&str) -> bool) -> Vec<(String, Vec<u8>)> {
        self.0.extract_if(.., |(name, _)| is_wanted(name)).collect()
    }

    /// The value of a parameter that may not be repeated.
    pub(super) fn take_one(&mut self, name: &str) -> Result<Option<String>, Problem> {
        let mut values = self.take_all(name)?;
        let value = values.pop();
        if values.is_empty() { Ok(value) } else { Err(invalid(name, "give it once")) }
    }

    /// Removes and parses a parameter. `expected` describes a valid value, for the error response.
    pub(super) fn take_parsed<T: FromStr>(&mut self, name: &str, expected: &str) -> Result<Option<T>, Problem> {
        self.take_one(name)?.map(|value| value.parse().map_err(|_| invalid(name, expected))).transpose()
    }

    /// Removes a parameter, and parses it as a number from 1 to `max`.
    pub(super) fn take_count(&mut self, name: &str, max: usize) -> Result<Option<usize>, Problem> {
        let expected = format!("a number from 1 to {max}");
        match self.take_parsed(name, &expected)? {
            Some(count) if count < 1 || count > max => Err(invalid(name, &expected)),
            count => Ok(count),
        }
    }

    /// Refuses parameters with one of these names, and says what to use instead.
    pub(super) fn reject_names(&self, names: &[&str], advice: &str) -> Result<(), Problem> {
        let found = self.0.iter().find(|(name, _)| names.contains(&name.as_str()));
        found.map_or(Ok(()), |(name, _)| Err(invalid(name, advice)))
    }

    fn reject_remaining(self) -> Result<(), Problem> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => Err(invalid(name, "this route doesn't have it")),
        }
    }
}

/// The error for an invalid parameter.
pub(super) fn invalid(name: &str, expected: &str) -> Problem {
    invalid_with_advice(name, &format!("{expected}."))
}

/// Builds the error for an invalid query parameter. `advice` must include its final punctuation.
pub(super) fn invalid_with_advice(name: &str, advice: &str) -> Problem {
    let name = echo::truncate_parameter_name(name);
    Problem::new(ErrorCode::InvalidQuery, format!("Parameter `{name}`: {advice}")).with("parameter", name)
}

/// Truncates a page to `limit` items. Callers fetch one extra item to learn whether another page follows. If one does,
/// this returns the last item kept, after which the next page starts.
pub(super) fn truncate_page<T>(items: &mut Vec<T>, limit: usize) -> Option<&T> {
    let has_next = items.len() > limit;
    items.truncate(limit);
    if has_next { items.last() } else { None }
}

/// The names and values of a query, which are yet to be [decoded](decode).
pub(super) fn encoded_pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// Decodes `application/x-www-form-urlencoded` into bytes. The `form_urlencoded` crate would replace invalid UTF-8,
/// which could turn an invalid topic name into the name of another topic.
pub(super) fn decode(text: &str) -> Cow<'_, [u8]> {
    if text.contains('+') {
        Cow::Owned(percent_decode_str(&text.replace('+', " ")).collect())
    } else {
        percent_decode_str(text).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(query: &str, name: &str) -> Vec<String> {
        Parameters::parse(query).take_all(name).expect(query)
    }

    #[test]
    fn values_are_decoded_once_and_in_order() {
        assert_eq!(values("t=a&t=b%20c&t=d+e&t=%252F&u=x", "t"), ["a", "b c", "d e", "%2F"]);
        assert_eq!(values("t&t=&=t", "t"), ["", ""]);
        assert_eq!(values("t=a=b&&t=%zz", "t"), ["a=b", "%zz"]);
    }

    #[test]
    fn unknown_and_invalid_parameters_are_refused_by_name() {
        let problem = |query: &str| {
            let mut parameters = Parameters::parse(query);
            let count = parameters.take_count("limit", 10).map(|_| ());
            count.and_then(|()| parameters.reject_remaining()).expect_err(query)
        };
        for query in ["limit=1&limit=2", "limit=0", "limit=11", "limit=-1", "limit=x", "limit="] {
            assert_eq!(problem(query).error_code(), ErrorCode::InvalidQuery, "{query}");
        }
        assert_eq!(problem("limit=1&limt=2"), invalid("limt", "this route doesn't have it"));
    }

    #[test]
    fn an_error_quotes_only_the_start_of_a_long_name() {
        assert_eq!(
            Parameters::parse(&"é".repeat(30_000)).reject_remaining(),
            Parameters::parse(&"é".repeat(127)).reject_remaining()
        );
    }

    #[test]
    fn invalid_utf8_in_a_query_parameter_is_refused_only_when_that_parameter_is_read() {
        let mut parameters = Parameters::parse("t=%ff&u=1&%ff=2");
        assert_eq!(parameters.take_all("t"), Err(invalid("t", "percent-encode it as UTF-8")));
        assert_eq!(parameters.take_one("u"), Ok(Some("1".to_owned())));
        assert_eq!(parameters.reject_remaining(), Err(invalid("\u{fffd}", "this route doesn't have it")));
    }
}
