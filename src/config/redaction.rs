//! Values without their secrets, for errors and for `repl config show`.

use url::Url;

use super::inputs::is_pem;
use super::{Kind, Setting};
use crate::text::{HIDDEN, SecretUrl, is_file_name};

/// A text without the user, password, query and fragment that it has if it is a URL. Nothing is left of PEM.
pub(crate) fn redacted(text: &str) -> String {
    if is_pem(text) {
        return HIDDEN.to_owned();
    }
    if text.contains("://") { SecretUrl::new(text).to_string() } else { text.to_owned() }
}

/// What to show of a text that stands where a name belongs: it may be a secret in the wrong place.
pub(crate) fn stray(text: &str) -> String {
    // The shortest secret is that of the cluster. One of tokens is longer than any name.
    const SECRET_BYTES_MIN: usize = 16;
    const NAME_BYTES_MAX: usize = 31;

    let has_only = |case: fn(&u8) -> bool| text.bytes().all(|byte| case(&byte) || b"-_. ".contains(&byte));
    let is_name =
        text.len() <= NAME_BYTES_MAX && (has_only(u8::is_ascii_lowercase) || has_only(u8::is_ascii_uppercase));
    let is_short = text.len() < SECRET_BYTES_MIN && !text.contains(['=', '@']);
    let is_shown = is_name || is_short || text.contains("://") || is_file_name(text.as_ref());
    if is_shown { redacted(text) } else { HIDDEN.to_owned() }
}

/// What to show of a valid value.
pub(super) fn valid(setting: &Setting, text: &str) -> String {
    let may_be_secret = setting.content_variable().is_some() && !is_file_name(text.as_ref());
    if may_be_secret { SecretUrl::new(text).only_scheme() } else { redacted(text) }
}

/// What to show of an invalid value. `is_split`: it may be a piece of a password with a comma.
pub(super) fn invalid(setting: &Setting, text: &str, is_split: bool) -> String {
    let is_url = matches!(setting.kind, Kind::One("URL") | Kind::Many("URL" | "ORIGIN"));
    // The path of a webhook is often its secret.
    if setting.field == "webhook_url" && text.contains(['/', ':']) || is_url && is_split {
        return SecretUrl::new(text).only_scheme();
    }
    match setting.kind {
        _ if is_url => SecretUrl::new(text).to_string(),
        // A header with its value.
        Kind::One("NAME") | Kind::Many("NAME") if text.contains([':', ' ']) => HIDDEN.to_owned(),
        // A switch takes the argument after it.
        Kind::One("NAME") | Kind::Many("NAME") | Kind::Switch => stray(text),
        Kind::One(_) | Kind::Many(_) => valid(setting, text),
    }
}

/// Why a text is no http or https URL, for those who can't see it.
pub(super) fn fault(text: &str) -> Option<String> {
    let fault = match Url::parse(text) {
        _ if !text.starts_with("http://") && !text.starts_with("https://") => {
            "it doesn't start with http:// or https://"
        }
        Ok(url) if !url.username().is_empty() || url.password().is_some() => "it must not have a user or a password",
        Err(_) if text.contains('@') => "it must not have a user or a password",
        _ if !text.bytes().all(|byte| byte.is_ascii_graphic()) => {
            "spaces and characters outside of ASCII must be percent-encoded"
        }
        Err(error) => return Some(error.to_string()),
        Ok(url) if url.port() == Some(0) => "its port is 0",
        Ok(_) => return None,
    };
    Some(fault.to_owned())
}
