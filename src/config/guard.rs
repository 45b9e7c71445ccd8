//! Refuses settings with which a node would run, but not as they were meant: open to all, or with its data off its volume.

use std::path::Path;

use super::sources::Ignored;
use super::{CONFIG, Config, ConfigError, Setting};
use crate::text::HIDDEN;

/// The settings that say who is signed in, and those that only apply to tokens: of the API, and of the hub.
const API_KEYS: [&str; 4] = ["token_key_file", "token_secret_file", "token_jwks_url", "auth_url"];
const API_CLAIMS: [&str; 2] = ["token_issuer", "token_audience"];
const HUB_KEYS: [&str; 4] = [
    "mercure_publisher_key_file",
    "mercure_subscriber_key_file",
    "mercure_publisher_jwks_url",
    "mercure_subscriber_jwks_url",
];
const HUB_CLAIMS: [&str; 2] = ["mercure_issuer", "mercure_audience"];

/// The file by which [`DataDir`](crate::storage::DataDir) knows its node.
const IDENTITY: &str = "node.json";

impl Config {
    /// # Errors
    /// Tokens were meant, but the node has no key. A temporary node may lack it: it takes the file of production.
    pub(super) fn check_keys(&self) -> Result<(), ConfigError> {
        if self.has_keys() || self.insecure || self.temporary {
            return Ok(());
        }
        let of_hub = |fields: &[&str], field| !self.is_mercure_enabled() && fields.contains(&field);
        let is_key = |field| API_KEYS.contains(&field) || of_hub(&HUB_KEYS, field);
        let is_claim = |field| API_CLAIMS.contains(&field) || of_hub(&HUB_CLAIMS, field);
        let refusal = |fault: &str| {
            format!(
                "{fault}, and the node has no key to verify tokens: give it one (REPL_TOKEN_SECRET, --token-key-file or \
                 --token-jwks-url), or use --insecure to run without"
            )
        };
        for (field, name, ignored) in self.sources.ignored() {
            let (text, reason) = match ignored {
                Ignored::Empty if is_key(field) => ("", refusal("is empty")),
                // The file may have the key.
                Ignored::Misnamed if is_key(field) || is_claim(field) || *field == CONFIG.field => {
                    (HIDDEN, refusal(MISNAMED))
                }
                Ignored::Empty | Ignored::Misnamed => continue,
            };
            return Err(ConfigError::Value { name: name.clone(), text: text.to_owned(), reason });
        }
        for setting in API_CLAIMS.into_iter().chain(HUB_CLAIMS).filter(|field| is_claim(field)).map(Setting::of) {
            if let Some(text) = self.sources.values(setting).first() {
                return Err(self.sources.invalid_value(setting, text, refusal("is for tokens")));
            }
        }
        Ok(())
    }

    /// Whether anybody may do anything, although the operator hasn't said so with `--insecure`.
    pub(crate) fn is_open_by_default(&self) -> bool {
        !self.requires_auth() && !self.insecure
    }

    /// Whether the settings say that such a node is behind a proxy. Those of a temporary node describe production.
    pub(crate) fn is_open_behind_proxy(&self) -> bool {
        self.is_open_by_default() && !self.trusted_proxy.is_empty() && !self.temporary
    }

    /// # Errors
    /// A new node would write to a path that nothing has expanded. One that has its data there already only warns.
    pub(crate) fn check_paths(&self) -> Result<(), ConfigError> {
        self.unexpanded_paths().next().filter(|_| !self.data_dir.join(IDENTITY).exists()).map_or(Ok(()), Err)
    }

    /// What the checks above let pass.
    pub(super) fn guard_warnings(&self) -> impl Iterator<Item = String> {
        let misnamed = self.sources.ignored().iter().filter(|(.., ignored)| *ignored == Ignored::Misnamed);
        let misnamed = misnamed.map(|(_, name, _)| format!("{name} {MISNAMED}"));
        misnamed.chain(self.unexpanded_paths().map(|error| format!("{error}, and move what the node has stored there")))
    }

    /// Only the paths that a node creates: the others are not found.
    fn unexpanded_paths(&self) -> impl Iterator<Item = ConfigError> {
        let paths = [
            ("data_dir", Some(&self.data_dir)),
            ("admin_socket", self.admin_socket.as_ref()),
            ("ready_file", self.ready_file.as_ref()),
        ];
        paths.into_iter().filter_map(|(field, path)| {
            let path = path.filter(|path| is_unexpanded(path))?.to_string_lossy();
            let reason =
                "has a variable or a `~` that nothing has expanded, so it is taken literally: write the path out";
            Some(self.sources.invalid_value(Setting::of(field), &path, reason.to_owned()))
        })
    }
}

const MISNAMED: &str = "is ignored, since its name begins with a byte-order mark or another invisible character";

/// As a shell, a template, Windows or systemd would expand it.
fn is_unexpanded(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let in_name = |letter: char| letter.is_ascii_alphabetic() || letter == '_';
    let is_name = |name: &str| name.len() > 2 && name.chars().all(in_name);
    let is_specifier = |part: &str| part.strip_prefix('%').is_some_and(|it| it.len() == 1 && it.starts_with(in_name));
    text.starts_with('~')
        || text.split('/').any(|part| part == "~" || is_specifier(part))
        || text.split('$').skip(1).any(|rest| rest.starts_with(['{', '(']) || rest.starts_with(in_name))
        || text.contains("{{")
        || text.split('%').skip(1).any(|rest| is_name(rest) && text.contains(&format!("%{rest}%")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_unexpanded_if_a_shell_or_a_template_would_have_changed_it() {
        for path in [
            "${VOLUME}/repl",
            "/data/node-$i",
            "$(pwd)/data",
            "~",
            "~ada/repl",
            "/app/~/repl",
            "/data/{{ name }}",
            "%APPDATA%/repl",
            "%S/repl",
        ] {
            assert!(is_unexpanded(path.as_ref()), "{path}");
        }
        for path in
            ["./repl-data", "/mnt/c/PROGRA~1/repl", "/mnt/c$/repl", "/data~", "/srv/my%20caf%C3%A9", "/100%/a%side"]
        {
            assert!(!is_unexpanded(path.as_ref()), "{path}");
        }
    }
}
