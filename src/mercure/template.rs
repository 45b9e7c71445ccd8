//! URI templates (RFC 6570) as Mercure topic selectors: a template matches the topics that it could expand to.
//!
//! They are not compiled to regular expressions, each of which takes over 10 KiB.

use super::words::{ANY, DELIMITED};

/// Characters that a value may always have, besides letters, digits and `%XX`. Lists are expanded with commas.
const UNRESERVED: &str = "-._~,";

const RESERVED: &str = ":/?#[]@!$&'()*+;=";

/// A template with at least one expression.
#[derive(Debug)]
pub(super) struct Template {
    pub(super) prefix: Box<str>,
    /// Each expression, and the text after it.
    rest: Box<[(Expression, Box<str>)]>,
}

/// What the text between braces expands to: nothing, or values with separators between them.
#[derive(Debug)]
struct Expression {
    /// The character that begins a non-empty expansion, such as the slash of `{/id}`.
    first: Option<u8>,
    separator: u8,
    separators_max: usize,
    /// The characters that values may contain in addition to [`UNRESERVED`].
    allowed: &'static str,
}

impl Template {
    /// `None` if the text has no expression, or is not a valid template.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let literal = |text: &str| if text.contains('}') { None } else { Some(text.into()) };
        let (prefix, rest) = text.split_once('{')?;
        let parts = rest.split('{').map(|part| {
            let (inside, after) = part.split_once('}')?;
            Some((Expression::parse(inside)?, literal(after)?))
        });
        Some(Self { prefix: literal(prefix)?, rest: parts.collect::<Option<_>>()? })
    }

    /// Whether the template can expand to `topic`. Each expression takes time linear in the topic's length.
    pub(super) fn matches(&self, topic: &str) -> bool {
        let Some(text) = topic.strip_prefix(&*self.prefix).map(str::as_bytes) else { return false };
        if !self.rest.last().is_some_and(|(_, suffix)| topic.ends_with(&**suffix)) {
            return false;
        }

        // The offsets in `text` at which a match of the expressions and literals so far can end, in ascending order.
        let mut ends = vec![0];
        for (expression, literal) in &self.rest {
            ends = expression.ends(text, &ends);
            ends.retain(|end| text.get(*end..).is_some_and(|rest| rest.starts_with(literal.as_bytes())));
            for end in &mut ends {
                *end += literal.len();
            }
        }
        ends.last() == Some(&text.len())
    }

    /// Returns the template's text with a placeholder for each expression, as input for [`super::words::required`].
    pub(super) fn outline(&self) -> String {
        let rest = self.rest.iter().map(|(expression, literal)| {
            format!("{}{literal}", if expression.first.is_some() { DELIMITED } else { ANY })
        });
        std::iter::once(self.prefix.to_string()).chain(rest).collect()
    }
}

impl Expression {
    /// Parses the text between braces: an optional operator, and a list of variables (RFC 6570, appendix A).
    fn parse(text: &str) -> Option<Self> {
        let variables = text.strip_prefix(['+', '#', '.', '/', ';', '?', '&']).unwrap_or(text);
        let is_exploded = variables.contains('*');
        let (first, separator, allowed) = match text.bytes().next()? {
            b'+' => (None, b',', RESERVED),
            b'#' => (Some(b'#'), b',', RESERVED),
            operator @ (b';' | b'&') => (Some(operator), operator, "="),
            b'?' => (Some(b'?'), b'&', "="),
            operator @ (b'.' | b'/') => (Some(operator), operator, if is_exploded { "=" } else { "" }),
            _ => (None, b',', if is_exploded { "=" } else { "" }),
        };

        let separators_max = if is_exploded { usize::MAX } else { variables.matches(',').count() };
        variables.split(',').all(is_variable).then_some(Self { first, separator, separators_max, allowed })
    }

    /// Returns the offsets in `text` at which an expansion can end if it begins at one of `starts`. Both lists are
    /// sorted.
    fn ends(&self, text: &[u8], starts: &[usize]) -> Vec<usize> {
        let mut ends = Vec::new();
        let mut starts = starts.iter().copied().peekable();
        // For the current offset and the next two, the fewest separators that an expansion needs to reach it, or `None`
        // if it is unreachable. Three entries suffice, because the longest step is a `%XX` escape.
        let mut reached: [Option<usize>; 3] = [None; 3];
        let fewest = |known: Option<usize>, other: Option<usize>| known.into_iter().chain(other).min();

        for at in starts.peek().copied().unwrap_or(usize::MAX)..=text.len() {
            let is_start = starts.next_if_eq(&at).is_some();
            let [here, next, second] = reached;
            let here = if is_start && self.first.is_none() { Some(0) } else { here };
            if is_start || here.is_some() {
                ends.push(at);
            } else if starts.peek().is_none() && next.is_none() && second.is_none() {
                break;
            }

            // `step` is the number of separators used once the next byte is consumed, and `escape` the number once a
            // `%XX` escape is consumed. Each is `None` if the expansion can't continue in that way.
            let (step, escape) = match text.get(at..).unwrap_or_default() {
                [byte, ..] if is_start && self.first == Some(*byte) => (Some(0), None),
                [b'%', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => (None, here),
                [byte, ..] if self.allows(*byte) => (here, None),
                [byte, ..] if *byte == self.separator => {
                    (here.filter(|count| *count < self.separators_max).map(|count| count + 1), None)
                }
                _ => (None, None),
            };
            reached = [fewest(next, step), second, escape];
        }
        ends
    }

    fn allows(&self, byte: u8) -> bool {
        byte.is_ascii_alphanumeric() || [UNRESERVED, self.allowed].iter().any(|set| set.as_bytes().contains(&byte))
    }
}

/// A variable is a name, optionally followed by `*` or a maximum length.
fn is_variable(text: &str) -> bool {
    let name = match text.split_once(':') {
        Some((name, length)) if length.parse().is_ok_and(|length: u16| (1..10_000).contains(&length)) => name,
        Some(_) => return false,
        None => text.strip_suffix('*').unwrap_or(text),
    };
    let is_part = |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'%'));
    name.split('.').all(|part| !part.is_empty() && is_part(part))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use regex::bytes::RegexBuilder;

    use super::*;
    use crate::mercure::words;

    /// Expressions, and what they expand to as regular expressions. `V` is a character of a value.
    const EXPRESSIONS: [(&str, &str); 8] = [
        ("{x}", "V*"),
        ("{x*}", "(V|=)*"),
        ("{+x}", "(V|[/?&=])*"),
        ("{/x}", "(/V*)?"),
        ("{/x,y}", "(/V*(/V*)?)?"),
        ("{/x*}", "(/(V|=)*)*"),
        ("{.x}", r"(\.V*)?"),
        ("{?x,y}", r"(\?(V|=)*(&(V|=)*)?)?"),
    ];

    proptest! {
        #[test]
        fn a_uri_template_matches_exactly_its_expansions_which_all_contain_its_index_words(
            parts in prop::collection::vec((prop::sample::select(&EXPRESSIONS), "[a1/%]{0,2}"), 1..4),
            values in prop::collection::vec(prop::collection::vec("[a1/.?&=%]{0,3}|%1a", 3), 30),
        ) {
            let text: String = parts.iter().flat_map(|((expression, _), literal)| [expression, literal.as_str()]).collect();
            let source: String = parts.iter().flat_map(|((_, source), literal)| [source, literal.as_str()]).collect();
            let source = format!("^{source}$").replace('V', "([a1.]|%[a1]{2})");
            let expansions = RegexBuilder::new(&source).unicode(false).build().expect("a regular expression");
            let template = Template::parse(&text).expect("a template");
            for values in values {
                let topic: String = values.iter().zip(&parts).flat_map(|(value, (_, literal))| [&**value, literal]).collect();
                let matches = template.matches(&topic);
                prop_assert_eq!(matches, expansions.is_match(topic.as_bytes()), "{} and {}", text, topic);
                let has = |word: &str| words::of(&topic).any(|other| other == word);
                prop_assert!(!matches || words::required(&template.outline()).iter().all(|word| has(word)), "{text} and {topic}");
            }
        }
    }
}
