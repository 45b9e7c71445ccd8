//! What comes along when people paste a value from a web page, a chat or an `.env` file.

use thiserror::Error;

use super::public::is_placeholder;

pub(super) const QUOTES: [char; 3] = ['"', '\'', '`'];

/// Something in a secret that is hardly meant to be a part of it. No message quotes the secret.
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
        let kinds = [
            (assigned_value(secret).is_some(), Self::Assignment),
            (secret.starts_with('$') && is_placeholder(secret), Self::Reference),
            (secret.contains(" #") || secret.contains("\t#"), Self::Comment),
            (secret.starts_with(QUOTES) || secret.ends_with(QUOTES), Self::Quote),
            (secret.ends_with("\\n"), Self::EscapedNewline),
        ];
        let lookalike = Lookalike::find(secret).map(Self::Lookalike);
        lookalike.or(kinds.into_iter().find_map(|(applies, kind)| applies.then_some(kind)))
    }
}

/// A character that looks like one of ASCII, or like nothing.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("{name} (U+{:04X})", u32::from(*letter))]
pub(crate) struct Lookalike {
    letter: char,
    name: &'static str,
}

impl Lookalike {
    /// What to append to the error for an invalid text. Empty if it has no lookalike.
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

/// What follows the name of a variable, as in a shell or in YAML.
pub(super) fn assigned_value(text: &str) -> Option<&str> {
    let text = text.trim_start_matches("export ");
    let mut splits = [text.split_once('='), text.split_once(": ")].into_iter().flatten();
    // Base64 and base32 end with `=`.
    let is_assignment =
        |(name, value): &(&str, &str)| is_variable_name(name.trim_end()) && value.contains(|it| it != '=');
    splits.find(is_assignment).map(|(_, value)| value)
}

/// A random password may begin with a few capitals and `=`.
pub(super) fn is_variable_name(text: &str) -> bool {
    text.len() >= "SECRET".len() && text.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
}
