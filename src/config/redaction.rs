//! Values without their secrets, for errors and for `repl config show`.

use url::Url;

use super::inputs::is_pem;
use super::{Kind, Setting};
use crate::text::{HIDDEN, SecretUrl, is_file_name};

/// Hides the user, password, query and fragment of a URL, and all of a PEM text. Other text is returned unchanged.
pub(crate) fn redacted(text: &str) -> String {
    if is_pem(text) {
        return HIDDEN.to_owned();
    }
    if text.contains("://") { SecretUrl::new(text).to_string() } else { text.to_owned() }
}

/// Redacts an unknown key or an unexpected argument, which may be a misplaced secret. Only text that looks harmless is
/// shown.
pub(crate) fn stray(text: &str) -> String {
    // These lengths are chosen to hide secrets: a cluster secret has at least 16 bytes, and a token secret at least 32.
    const SECRET_BYTES_MIN: usize = 16;
    const NAME_BYTES_MAX: usize = 31;

    let has_only = |case: fn(&u8) -> bool| text.bytes().all(|byte| case(&byte) || b"-_. ".contains(&byte));
    let is_name =
        text.len() <= NAME_BYTES_MAX && (has_only(u8::is_ascii_lowercase) || has_only(u8::is_ascii_uppercase));
    let is_short = text.len() < SECRET_BYTES_MIN && !text.contains(['=', '@']);
    let is_shown = is_name || is_short || text.contains("://") || is_file_name(text.as_ref());
    if is_shown { redacted(text) } else { HIDDEN.to_owned() }
}

/// Redacts a valid value of a setting for display.
pub(super) fn valid(setting: &Setting, text: &str) -> String {
    let may_be_secret = setting.content_variable().is_some() && !is_file_name(text.as_ref());
    if may_be_secret { SecretUrl::new(text).only_scheme() } else { redacted(text) }
}

/// Redacts an invalid value for an error message. `is_split` means that `text` may be a fragment of a URL that was
/// split at a comma in its password.
pub(super) fn invalid(setting: &Setting, text: &str, is_split: bool) -> String {
    let is_url = matches!(setting.kind, Kind::One("URL") | Kind::Many("URL" | "ORIGIN"));
    // A webhook URL often has a secret token in its path.
    let has_secret_path = setting.field == "webhook_url" && text.contains(['/', ':']);
    if has_secret_path || (is_url && is_split) {
        return SecretUrl::new(text).only_scheme();
    }

    match setting.kind {
        _ if is_url => SecretUrl::new(text).to_string(),
        // The user may have given `Name: value` instead of a header name, and the value may be secret.
        Kind::One("NAME") | Kind::Many("NAME") if text.contains([':', ' ']) => HIDDEN.to_owned(),
        // A switch consumes the argument that follows it, which may be a misplaced secret.
        Kind::One("NAME") | Kind::Many("NAME") | Kind::Switch => stray(text),
        Kind::One(_) | Kind::Many(_) => valid(setting, text),
    }
}

/// Explains why `text` is not a valid http or https URL, for error messages in which the URL itself is hidden.
pub(super) fn url_problem(text: &str) -> Option<String> {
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
