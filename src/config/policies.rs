//! Parses the topic policies in the configuration: a TOML table that maps each pattern to a table of settings. The keys
//! are the options of `repl policy set`.

use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::error::nearest;
use super::file::{scalar, syntax_error};
use super::value::{InvalidText, ParseValue, Value, at_most_one};
use super::{Config, Kind, SETTINGS, Setting, Size, stray};
use crate::domain::{DeclaredPolicies, EndPermission, Ending, Expiry, POLICIES_MAX, Pattern, TopicName, TopicPolicy};
use crate::text::{self, Lookalike};

pub(super) const EXAMPLE: &str = r#"{"room:*" = {auto-create = true, max-age = "7d"}}"#;

const KEYS: [&str; 9] = [
    "auto-create",
    "max-messages",
    "max-bytes",
    "max-age",
    "presence",
    "presence-log",
    "expire-after",
    "end-after",
    "end-permission",
];

/// What is wrong with the policy of a pattern, and where in the text.
type Fault = Spanned<InvalidText>;

impl Value for DeclaredPolicies {
    const KIND: Kind = Kind::One("TABLE");

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        let Some(given) = at_most_one(raw_values)? else { return Ok(Self::new()) };
        let no_table = |cause: &str| InvalidText::new(given, format!("is not a table such as {EXAMPLE}{cause}"));
        let inner = text::without_outer_quotes(given).trim();
        let json = serde_json::from_str::<toml::Value>(inner);

        // The value may be a JSON object, an inline TOML table or a whole TOML file. Convert all three to a file.
        let text = match &json {
            Ok(table) => format!("{} = {table}", setting.field),
            Err(_) if inner.starts_with('{') => format!("{} = {inner}", setting.field),
            Err(_) => inner.to_owned(),
        };
        let file = DeTable::parse(&text).map_err(|error| match &json {
            Err(error) if is_meant_as_json(inner) => {
                no_table(&format!(": invalid JSON: {error}{}", Lookalike::remark(inner)))
            }
            _ => no_table(&format!(": {}", syntax_error(&text, &error))),
        })?;

        if file.get_ref().len() != 1 {
            return Err(no_table(""));
        }
        let policies = file.get_ref().get(setting.field);
        let table = policies.and_then(|value| value.get_ref().as_table()).ok_or_else(|| no_table(""))?;
        parse(table).map_err(|mut faults| faults.swap_remove(0).into_inner())
    }
}

impl Config {
    /// Returns the warnings about the declared policies, like those in the `warning` field of the API.
    pub(super) fn policy_warnings(&self) -> impl Iterator<Item = String> {
        self.policies.iter().flat_map(|(pattern, TopicPolicy { settings, .. })| {
            let has_presence = settings.presence.unwrap_or(!self.presence.is_empty());
            let is_log_idle = matches!(settings.presence_log, Some(Some(_))) && !has_presence;
            let warnings = [
                pattern.wildcard_warning(),
                is_log_idle.then(|| "`presence-log` gets nothing while `presence` is off.".to_owned()),
            ];
            warnings
                .into_iter()
                .flatten()
                .map(move |warning| format!("the policy for `{}`: {warning}", pattern.as_str()))
        })
    }
}

/// Whether a table looks like JSON rather than TOML: outside of quotes, it has a colon but no equals sign.
fn is_meant_as_json(text: &str) -> bool {
    let unquoted: String = text.split(['"', '\'']).step_by(2).collect();
    text.starts_with('{') && unquoted.contains(':') && !unquoted.contains('=')
}

/// Parses a table that maps topic patterns to policies.
///
/// # Errors
/// Returns the first error of each invalid policy.
pub(super) fn parse(table: &DeTable<'_>) -> Result<DeclaredPolicies, Vec<Fault>> {
    let mut policies = DeclaredPolicies::new();
    let mut faults = Vec::new();
    for (index, (name, settings)) in table.iter().enumerate() {
        let pattern = match index {
            POLICIES_MAX => Err(format!("is one too many: a cluster has at most {POLICIES_MAX} policies")),
            _ => pattern(name.get_ref()),
        };
        match (pattern.map_err(|reason| Spanned::new(name.span(), reason)), policy(settings)) {
            (Ok(pattern), Ok(policy)) => {
                policies.insert(pattern, policy);
            }
            (Err(reason), _) | (_, Err(reason)) => {
                faults.push(Spanned::new(reason.span(), InvalidText::new(name.get_ref(), reason.into_inner())));
            }
        }
    }

    if faults.is_empty() { Ok(policies) } else { Err(faults) }
}

fn pattern(text: &str) -> Result<Pattern, String> {
    if text.trim() != text {
        return Err(format!("begins or ends with a space{}", Lookalike::remark(text)));
    }
    Pattern::parse(text).map_err(|error| format!("is not a pattern: {error}{}", Lookalike::remark(text)))
}

fn policy(settings: &Spanned<DeValue<'_>>) -> Result<TopicPolicy, Spanned<String>> {
    let no_table = || Spanned::new(settings.span(), r#"is not a table of settings, as [policies."room:*"] is"#.into());
    let mut policy = TopicPolicy::default();
    for (key, value) in settings.get_ref().as_table().ok_or_else(no_table)? {
        set(&mut policy, key.get_ref(), value.get_ref()).map_err(|reason| Spanned::new(key.span(), reason))?;
    }
    Ok(policy)
}

fn set(TopicPolicy { settings, auto_create }: &mut TopicPolicy, key: &str, value: &DeValue<'_>) -> Result<(), String> {
    let entry = Entry { key, value };
    match key {
        "auto-create" => *auto_create = Some(entry.switch()?),
        "max-messages" => settings.retention.max_messages = Some(entry.parse()?),
        "max-bytes" => settings.retention.max_bytes = Some(entry.parse::<Size>()?.bytes()),
        "max-age" => match entry.duration(SECONDS, seconds)? {
            0 => return Err(ZERO_AGE.to_owned()),
            age => settings.retention.max_age_seconds = Some(age),
        },
        "presence" => settings.presence = Some(entry.switch()?),
        "presence-log" => {
            settings.presence_log = Some(Some(entry.read("a topic", |name| TopicName::parse(name).ok())?));
        }
        "expire-after" => settings.expiry = Some(entry.duration("`never`, or a duration from 1s, such as 7d", expiry)?),
        "end-after" => settings.end.after_seconds = Some(entry.duration("`never`, or a duration from 1s to 1d", end)?),
        "end-permission" => settings.end.permission = Some(entry.read("`publish` or `manage`", permission)?),
        _ => return Err(format!("has the unknown key `{}`: {}", stray(key), unknown_key_advice(key))),
    }
    Ok(())
}

fn unknown_key_advice(key: &str) -> String {
    if SETTINGS.iter().any(|setting| setting.name() == key) {
        return "the settings of the node must stand before the first policy".to_owned();
    }
    match nearest(key, KEYS.map(str::to_owned)) {
        Some(known) => format!("did you mean `{known}`?"),
        None => format!("a policy takes {}", KEYS.join(", ")),
    }
}

/// One key of a policy, with its value.
struct Entry<'a> {
    key: &'a str,
    value: &'a DeValue<'a>,
}

impl Entry<'_> {
    fn read<T>(&self, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, String> {
        let Self { key, value } = self;
        let text = scalar(value).ok_or_else(|| format!("needs {expected} for `{key}`"))?;
        parse(&text).ok_or_else(|| format!("has `{text}` for `{key}`, not {expected}{}", Lookalike::remark(&text)))
    }

    fn parse<T: ParseValue>(&self) -> Result<T, String> {
        self.refuse_ambiguous::<T>()?;
        self.read(T::EXPECTED, T::parse)
    }

    fn duration<T>(&self, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Result<T, String> {
        self.refuse_ambiguous::<Duration>()?;
        self.read(expected, parse)
    }

    fn refuse_ambiguous<T: ParseValue>(&self) -> Result<(), String> {
        let Self { key, value } = self;
        let text = scalar(value).unwrap_or_default();
        match T::ambiguity(&text) {
            Some(ambiguity) => Err(format!("has `{text}` for `{key}`, which is ambiguous: {ambiguity}")),
            None => Ok(()),
        }
    }

    fn switch(&self) -> Result<bool, String> {
        self.read("true or false", |text| text.parse().ok())
    }
}

const SECONDS: &str = "a duration of whole seconds with its unit, such as 15s, 10m, 24h or 7d";

const ZERO_AGE: &str = "has 0 for `max-age`, which would delete every message at once: to keep messages for good, use a \
    long age such as 36500d, and to keep none, use `max-messages = 0`";

fn seconds(text: &str) -> Option<u64> {
    Duration::parse(text).filter(|time| time.subsec_nanos() == 0).map(|time| time.as_secs())
}

fn expiry(text: &str) -> Option<Expiry> {
    match text {
        "never" => Some(Expiry::Never),
        _ => seconds(text).filter(|seconds| *seconds > 0).map(Expiry::AfterSeconds),
    }
}

/// Parses the value of `end-after` into seconds. Returns `Some(None)` for `never`, and `None` for an invalid value.
fn end(text: &str) -> Option<Option<u32>> {
    match expiry(text)? {
        Expiry::Never => Some(None),
        Expiry::AfterSeconds(after) => {
            after.try_into().ok().filter(|after| *after <= Ending::AFTER_SECONDS_MAX).map(Some)
        }
    }
}

fn permission(text: &str) -> Option<EndPermission> {
    match text {
        "publish" => Some(EndPermission::Publish),
        "manage" => Some(EndPermission::Manage),
        _ => None,
    }
}
