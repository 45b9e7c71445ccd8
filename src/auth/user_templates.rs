//! The rights that `--user-subscribe` and `--user-publish` derive from the claims of an identity provider's token.

use std::borrow::Cow;

use serde_json::Value;
use thiserror::Error;

use super::raw_claims::RawClaims;
use crate::domain::{Literal, LiteralError, Pattern, PatternError, PatternTemplate};

/// How many patterns all templates together may yield for one token. It allows for 200 groups in each of five templates.
const PATTERNS_MAX: usize = 1_024;

/// The templates for the topics of users whose tokens have no `repl` claim.
#[derive(Clone, Debug, Default)]
pub(crate) struct UserTemplates {
    pub(crate) subscribe: Vec<PatternTemplate>,
    pub(crate) publish: Vec<PatternTemplate>,
}

/// What the templates yield for one token.
#[derive(Debug, Default)]
pub(super) struct Expansion {
    pub(super) subscribe: Vec<Pattern>,
    pub(super) publish: Vec<Pattern>,
    /// At most one for each template.
    pub(super) omissions: Vec<Omission>,
}

/// A template that yields no pattern for a token, or none for an item of a list.
#[derive(Debug)]
pub(crate) struct Omission {
    pub(crate) template: PatternTemplate,
    pub(crate) reason: OmissionReason,
}

/// Why a template yields no pattern.
#[derive(Clone, Debug, Error)]
pub(crate) enum OmissionReason {
    #[error("the token has a `repl` claim, which alone determines its permissions")]
    OwnRights,
    #[error("the token names no user")]
    NoUser,
    #[error("more than one of its claims is a list")]
    SeveralLists,
    #[error("`{0}` is an empty list")]
    EmptyList(String),
    #[error("`{0}` {1}")]
    Claim(String, #[source] ValueError),
    #[error("an item of `{0}` {1}")]
    Item(String, #[source] ValueError),
    #[error("the result is too long for a topic name, or has a control character")]
    Pattern(#[from] PatternError),
}

impl OmissionReason {
    /// Whether the token has the claim, but with a value that can't be part of a topic's name. Unlike a missing claim,
    /// that is rarely intended.
    pub(super) fn is_unusable_value(&self) -> bool {
        match self {
            Self::Claim(_, error) | Self::Item(_, error) => !matches!(error, ValueError::Missing),
            Self::SeveralLists | Self::Pattern(_) => true,
            Self::OwnRights | Self::NoUser | Self::EmptyList(_) => false,
        }
    }
}

/// Why a value can't replace a placeholder. The message completes a sentence about the value.
#[derive(Clone, Debug, Error)]
pub(crate) enum ValueError {
    #[error("is missing or null")]
    Missing,
    #[error("is not a string or a whole number")]
    Type,
    #[error(transparent)]
    Text(#[from] LiteralError),
}

/// The token is refused as a whole, since a part of its patterns would be an arbitrary selection.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("--user-subscribe and --user-publish yield more than {PATTERNS_MAX} patterns for the token's claims")]
pub(crate) struct TooManyPatterns;

impl UserTemplates {
    /// Fills in all templates with the claims of a user's token.
    pub(super) fn expand(&self, user: &str, claims: &RawClaims) -> Result<Expansion, TooManyPatterns> {
        let mut expansion = Expansion::default();
        let Expansion { subscribe, publish, omissions } = &mut expansion;
        let mut count = 0;

        for (templates, patterns) in [(&self.subscribe, subscribe), (&self.publish, publish)] {
            for template in templates {
                let mut first_failure = None;
                for outcome in expand_one(template, user, claims) {
                    match outcome {
                        Ok(_) if count == PATTERNS_MAX => return Err(TooManyPatterns),
                        Ok(pattern) => {
                            patterns.push(pattern);
                            count += 1;
                        }
                        Err(reason) => first_failure = first_failure.or(Some(reason)),
                    }
                }
                omissions.extend(first_failure.map(|reason| Omission { template: template.clone(), reason }));
            }
        }
        Ok(expansion)
    }

    /// The omission of every template, for a token to which they don't apply.
    pub(super) fn omit_all(&self, reason: &OmissionReason) -> Vec<Omission> {
        let templates = self.subscribe.iter().chain(&self.publish);
        templates.map(|template| Omission { template: template.clone(), reason: reason.clone() }).collect()
    }
}

/// Fills in a template once, or once for each item if one of its claims is a list.
fn expand_one(template: &PatternTemplate, user: &str, claims: &RawClaims) -> Vec<Result<Pattern, OmissionReason>> {
    let value_of = |claim| if claim == "sub" { Value::from(user) } else { claims.find(claim).unwrap_or_default() };
    let values: Vec<(&str, Value)> = template.claims().map(|claim| (claim, value_of(claim))).collect();

    let lists: Vec<_> = values.iter().filter_map(|(claim, value)| Some((*claim, value.as_array()?))).collect();
    match lists.as_slice() {
        [] => vec![fill(template, &values, None)],
        [(claim, items)] if items.is_empty() => vec![Err(OmissionReason::EmptyList((*claim).to_owned()))],
        [(_, items)] => items.iter().map(|item| fill(template, &values, Some(item))).collect(),
        // Combining the items would grant pairs that the issuer never stated, such as a role in another organisation.
        [_, _, ..] => vec![Err(OmissionReason::SeveralLists)],
    }
}

/// Fills in a template with the `values` of its claims. `item` takes the place of the value that is a list.
fn fill(template: &PatternTemplate, values: &[(&str, Value)], item: Option<&Value>) -> Result<Pattern, OmissionReason> {
    let literals = values.iter().map(|(claim, value)| match item {
        Some(item) if value.is_array() => literal(item).map_err(|why| OmissionReason::Item((*claim).to_owned(), why)),
        Some(_) | None => literal(value).map_err(|why| OmissionReason::Claim((*claim).to_owned(), why)),
    });
    Ok(template.fill(&literals.collect::<Result<Vec<_>, _>>()?)?)
}

fn literal(value: &Value) -> Result<Literal, ValueError> {
    let text = match value {
        Value::String(text) => Cow::from(text),
        Value::Number(number) if !number.is_f64() => Cow::from(number.to_string()),
        Value::Null => return Err(ValueError::Missing),
        _ => return Err(ValueError::Type),
    };
    Ok(Literal::parse(&text)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::domain::TopicName;

    fn expand(subscribe: &[&str], publish: &[&str], claims: &Value) -> Result<Expansion, TooManyPatterns> {
        let parse = |texts: &[&str]| texts.iter().map(|text| PatternTemplate::parse(text).expect(text)).collect();
        let templates = UserTemplates { subscribe: parse(subscribe), publish: parse(publish) };
        templates.expand("ada", &serde_json::from_str(&claims.to_string()).expect("an object"))
    }

    /// Checks a template's patterns, followed by the reason for an omission. Another template must apply regardless.
    #[track_caller]
    fn check(template: &str, claims: &Value, expected: &[&str]) {
        let Expansion { subscribe, publish, omissions } = expand(&[template], &["user:{sub}"], claims).expect("few");
        let reasons = omissions.iter().map(|omission| omission.reason.to_string());
        assert_eq!(subscribe.iter().map(Pattern::to_string).chain(reasons).collect::<Vec<_>>(), expected, "{claims}");
        assert_eq!(publish, [Pattern::parse("user:ada").expect("a pattern")]);
    }

    #[test]
    fn a_placeholder_is_looked_up_as_a_top_level_claim_first_and_then_as_a_nested_path() {
        check("a:{https://b.example/c}", &json!({ "https://b.example/c": "d" }), &["a:d"]);
        check("a:{o.p.id}", &json!({ "o": { "p": { "id": "nested" } } }), &["a:nested"]);
        check("a:{o.id}", &json!({ "o.id": "top", "o": { "id": "nested" } }), &["a:top"]);

        let missing = ["`o.0` is missing or null"];
        check("a:{o.0}", &json!({ "o.0": null, "o": { "0": "nested" } }), &missing);
        for parent in [json!({}), json!(null), json!(["b"]), json!([{ "0": "b" }]), json!(r#"{"0":"b"}"#)] {
            check("a:{o.0}", &json!({ "o": parent }), &missing);
        }
    }

    #[test]
    fn only_a_plain_string_or_integer_claim_fills_a_template_placeholder() {
        let invalid_result = "the result is too long for a topic name, or has a control character";
        for (value, expected) in [
            (json!("auth0|ä b"), "org:auth0|ä b:**"),
            (json!("{sub}"), "org:{sub}:**"),
            (json!(u64::MAX), "org:18446744073709551615:**"),
            (json!(null), "`o` is missing or null"),
            (json!(""), "`o` is empty"),
            (json!([]), "`o` is an empty list"),
            (json!(1.0), "`o` is not a string or a whole number"),
            (json!(true), "`o` is not a string or a whole number"),
            (json!({ "0": "a" }), "`o` is not a string or a whole number"),
            (json!("*"), "`o` contains `:` or `*`"),
            (json!("a:b"), "`o` contains `:` or `*`"),
            (json!("x".repeat(256)), "`o` is longer than a topic name may be"),
            (json!("x".repeat(255)), invalid_result),
            (json!("a\n"), invalid_result),
        ] {
            check("org:{o}:**", &json!({ "o": value }), &[expected]);
        }
    }

    #[test]
    fn a_list_claim_yields_one_pattern_per_valid_item_and_two_list_claims_are_an_error() {
        let claims = json!({ "org": "acme", "teams": ["a", "*", null, ["b"], 7], "roles": ["admin"] });
        check("t:{org}:{teams}", &claims, &["t:acme:a", "t:acme:7", "an item of `teams` contains `:` or `*`"]);
        check("t:{other}:{teams}", &claims, &["`other` is missing or null"]);
        check("t:{roles}:{teams}", &claims, &["more than one of its claims is a list"]);
    }

    #[test]
    fn the_patterns_of_all_templates_count_towards_one_limit() {
        let claims = json!({ "groups": (0..PATTERNS_MAX / 2).collect::<Vec<_>>() });
        assert!(expand(&["a:{groups}"], &["b:{groups}"], &claims).is_ok());
        assert_eq!(expand(&["a:{groups}", "news"], &["b:{groups}"], &claims).err(), Some(TooManyPatterns));
    }

    /// Any JSON. Its strings are mostly syntax, and names that the topics of the test have.
    fn any_value() -> impl Strategy<Value = Value> {
        let text = "[ab]|(a|b|:|\\*|\\*\\*|\\{sub\\}|\\{team\\}|,|inbox|null){0,3}|\\PC{0,3}".prop_map(Value::from);
        let other = prop::sample::select(vec![json!(null), json!(true), json!(1), json!(1.5), json!({ "a": "b" })]);
        prop_oneof![4 => text, 1 => other]
            .prop_recursive(2, 6, 3, |item| prop::collection::vec(item, 0..4).prop_map(Value::from))
    }

    proptest! {
        #[test]
        fn no_claim_value_widens_a_pattern(org in any_value(), team in any_value()) {
            let claims = json!({ "org": org, "team": team });
            let patterns = expand(&["org:{org}:team-{team}:*"], &[], &claims).expect("few").subscribe;

            let states = |claim: &Value, name: &str| {
                let is_name = |value: &Value| *value == name || (value.is_u64() && name.parse().ok() == value.as_u64());
                !name.is_empty() && claim.as_array().map_or_else(|| is_name(claim), |items| items.iter().any(is_name))
            };
            for pattern in &patterns {
                let levels: Vec<_> = pattern.as_str().split(':').collect();
                prop_assert_eq!((levels.len(), pattern.literal_levels().count()), (4, 3));
                prop_assert!(states(&org, levels[1]) && states(&team, &levels[2]["team-".len()..]));
            }

            let topic = TopicName::parse("org:a:team-b:news").expect("a name");
            let is_member = states(&org, "a") && states(&team, "b") && !(org.is_array() && team.is_array());
            prop_assert_eq!(patterns.iter().any(|pattern| pattern.matches(&topic)), is_member);
        }
    }
}
