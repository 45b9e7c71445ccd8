//! Settings that name a file with a secret, a key or a certificate, and the variables that can hold its content instead.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::value::{InvalidText, Value};
use super::{Config, ConfigError, Kind, Setting};
use crate::text::{self, Debris, HIDDEN, Input, Placeholders, PublicText};

/// Each setting that names a file, and the variable that can hold the file's content instead. Some settings, such as
/// `tls_cert`, use one variable for both: its value is content if it is PEM, and otherwise a path.
const CONTENT_VARIABLES: [(&str, &str); 13] = [
    ("token_key_file", "REPL_TOKEN_KEY"),
    ("token_secret_file", TOKEN_SECRET),
    ("mercure_publisher_key_file", "REPL_MERCURE_PUBLISHER_KEY"),
    ("mercure_subscriber_key_file", "REPL_MERCURE_SUBSCRIBER_KEY"),
    ("outbox_url_file", "REPL_OUTBOX_URL"),
    ("webhook_secret_file", "REPL_WEBHOOK_SECRET"),
    ("cluster_secret_file", "REPL_CLUSTER_SECRET"),
    ("tls_cert", "REPL_TLS_CERT"),
    ("tls_key", "REPL_TLS_KEY"),
    ("peer_tls_cert", "REPL_PEER_TLS_CERT"),
    ("peer_tls_key", "REPL_PEER_TLS_KEY"),
    ("peer_tls_ca", "REPL_PEER_TLS_CA"),
    ("outbox_ca", "REPL_OUTBOX_CA"),
];

pub(crate) const TOKEN_SECRET: &str = "REPL_TOKEN_SECRET";

impl Setting {
    /// The variable that can hold the content of the file that this setting names.
    pub(super) fn content_variable(&self) -> Option<&'static str> {
        CONTENT_VARIABLES.iter().find(|(field, _)| *field == self.field).map(|(_, variable)| *variable)
    }
}

/// Returns advice if `name`, such as `token-secret`, is an attempt to pass a secret as a flag or in the configuration
/// file.
pub(crate) fn secret_advice(name: &str) -> Option<String> {
    let field = format!("{name}_file").replace('-', "_");
    let (_, variable) = CONTENT_VARIABLES.iter().find(|(known, _)| *known == field)?;
    Some(format!("others could read it here: put it into the variable {variable}, or into a file (--{name}-file)"))
}

/// Reads the value of a variable that holds a file's content.
///
/// # Errors
/// The value contains [`Debris`] from copying and pasting, or is a path instead of the file's content.
pub(crate) fn content(variable: &'static str, value: &str) -> Result<Input, ConfigError> {
    let value = text::without_outer_quotes(value).trim();
    if is_pem(value) {
        // Unescape line breaks, since many web forms and `.env` files accept only one line.
        return Ok(Input::variable(variable, &value.replace("\\r", "").replace("\\n", "\n")));
    }

    let reason = match Debris::find(value) {
        Some(debris) => format!("{debris}: paste the value alone"),
        // Reject a path. It would otherwise be used as the secret itself, and is easy to guess.
        None if is_path(value) => format!("is the name of a file, not its content: put that into {variable}_FILE"),
        None => return Ok(Input::variable(variable, value)),
    };
    Err(ConfigError::Value { name: variable.to_owned(), text: HIDDEN.to_owned(), reason })
}

/// Whether `text` is clearly a path. This is stricter than [`text::is_file_name`], since a valid secret must never be
/// rejected. Base64 can begin with a slash too, but contains capital letters.
fn is_path(text: &str) -> bool {
    let is_plain = text.chars().all(|letter| letter.is_ascii_lowercase() || "0123456789/._-".contains(letter));
    (is_plain && text.starts_with('/')) || Path::new(text).is_file()
}

pub(super) fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN ")
}

impl Config {
    /// Whether a placeholder such as `changeme` is accepted as a secret, which requires `--temporary` or `--insecure`.
    pub(crate) fn placeholders(&self) -> Placeholders {
        if self.temporary || self.insecure { Placeholders::Allowed } else { Placeholders::Refused }
    }

    /// Returns warnings about secrets that are placeholders or contain stray pasted text ([`Debris`]). That text stays
    /// in the secret, since token signers and other nodes may use the same bytes. Does blocking I/O.
    pub(crate) fn secret_warnings(&self) -> BTreeSet<String> {
        let keys = [&self.token_secret_file, &self.mercure_publisher_key_file, &self.mercure_subscriber_key_file];
        let secrets = keys.into_iter().flatten().chain(&self.cluster_secret_file);
        // Skip special files: a pipe can be read only once, and the node still needs its content.
        let read = |file: &Input| if file.path().is_none_or(Path::is_file) { file.read_to_string().ok() } else { None };

        let mut warnings: BTreeSet<String> =
            secrets.clone().filter_map(|file| secret_warning(file, read(file)?.as_bytes())).collect();
        if let Some(file) = &self.outbox_url_file
            && let Some(url) = read(file)
        {
            warnings.extend(secret_warning(file, text::without_outer_quotes(&url).as_bytes()));
        }
        if self.placeholders() == Placeholders::Allowed {
            let secrets = secrets.chain(&self.webhook_secret_file);
            warnings.extend(secrets.filter_map(|file| placeholder_warning(file, read(file)?.as_bytes())));
        }
        warnings
    }
}

/// Returns a warning if a secret contains [`Debris`] from copying and pasting.
pub(crate) fn secret_warning(file: &Input, content: &[u8]) -> Option<String> {
    let text = str::from_utf8(content).ok()?;
    if is_pem(text) {
        return None;
    }

    let debris = Debris::find(text)?;
    // `placeholder_warning` already reports an unexpanded variable such as `${SECRET}`.
    if debris == Debris::Reference {
        return None;
    }

    Some(format!(
        "the secret in {file} {debris}, which counts as a part of it: correct the file, unless all who share the secret use \
         these very bytes"
    ))
}

/// Returns a warning if a secret is a placeholder such as `changeme`.
pub(crate) fn placeholder_warning(file: &Input, content: &[u8]) -> Option<String> {
    if PublicText::find(content) != Some(PublicText::Placeholder) {
        return None;
    }
    Some(format!("the secret in {file} is a placeholder that others can guess: a production node refuses it"))
}

impl Value for Option<Input> {
    const KIND: Kind = Option::<PathBuf>::KIND;

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        Ok(Option::<PathBuf>::read(setting, raw_values)?.map(Input::file))
    }

    fn from_content(variable: &Input) -> Option<Self> {
        Some(Some(variable.clone()))
    }
}

impl Value for Vec<Input> {
    const KIND: Kind = Vec::<PathBuf>::KIND;

    fn read(setting: &Setting, raw_values: &[String]) -> Result<Self, InvalidText> {
        Vec::<PathBuf>::read(setting, raw_values).map(Input::files)
    }

    fn from_content(variable: &Input) -> Option<Self> {
        Some(vec![variable.clone()])
    }
}
