//! Detects stray characters in a value that was pasted from a web page, a chat or an `.env` file.

use thiserror::Error;

use super::public::is_placeholder;

pub(super) const QUOTES: [char; 3] = ['"', '\'', '`'];

/// Text in a secret that was probably pasted by accident. The error messages never quote the secret.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum Debris {
    #[error("has {0}")]
    Lookalike(Lookalike),
    #[error("begins with the name of a variable")]
    Assignment,
    #[error("is a reference, such as `${{NAME}}` or `$(command)`, that nothing has expanded")]
    Reference,
    #[error("has a comment after it")]
    Comment,
    #[error("begins or ends with a quote")]
    Quote,
    #[error("ends with the two characters `\\n`")]
    EscapedNewline,
}

impl Debris {
    pub(crate) fn find(secret: &str) -> Option<Self> {
        let secret = secret.trim_ascii();
        if let Some(lookalike) = Lookalike::find(secret) {
            Some(Self::Lookalike(lookalike))
        } else if assigned_value(secret).is_some() {
            Some(Self::Assignment)
        } else if secret.starts_with('$') && is_placeholder(secret) {
            Some(Self::Reference)
        } else if secret.contains(" #") || secret.contains("\t#") {
            Some(Self::Comment)
        } else if secret.starts_with(QUOTES) || secret.ends_with(QUOTES) {
            Some(Self::Quote)
        } else if secret.ends_with("\\n") {
            Some(Self::EscapedNewline)
        } else {
            None
        }
    }
}

/// A Unicode character that is invisible, or easily mistaken for an ASCII character.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("{name} (U+{:04X})", u32::from(*letter))]
pub(crate) struct Lookalike {
    letter: char,
    name: &'static str,
}

impl Lookalike {
    /// Returns a suffix for an error message that names the first lookalike in `text`, or an empty string if there is
    /// none.
    pub(crate) fn remark(text: &str) -> String {
        Self::find(text).map(|found| format!("; it has {found}")).unwrap_or_default()
    }

    pub(crate) fn find(text: &str) -> Option<Self> {
        text.chars().find_map(|letter| {
            let name = match letter {
                '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
                '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' | '\u{feff}' => {
                    "an invisible character"
                }
                '\u{2018}'..='\u{201f}' | '«' | '»' => "a typographic quote",
                '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
                _ if letter.is_whitespace() && !letter.is_ascii() => "a typographic space",
                _ => return None,
            };
            Some(Self { letter, name })
        })
    }
}

/// Returns the value if `text` is an assignment: `NAME=value` as in a shell, or `NAME: value` as in YAML.
pub(super) fn assigned_value(text: &str) -> Option<&str> {
    let text = text.trim_start_matches("export ");
    let mut splits = [text.split_once('='), text.split_once(": ")].into_iter().flatten();
    // Don't mistake the `=` padding of base64 or base32 for an assignment.
    let is_assignment =
        |(name, value): &(&str, &str)| is_variable_name(name.trim_end()) && value.contains(|letter| letter != '=');
    splits.find(is_assignment).map(|(_, value)| value)
}

/// Whether `text` looks like the name of an environment variable. Short names don't count, since a random password may
/// begin with a few capitals and `=`.
pub(super) fn is_variable_name(text: &str) -> bool {
    text.len() >= "SECRET".len() && text.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
}
