//! Rejects settings with which a node would run, but unsafely: without the intended authentication, or with its data
//! outside the intended volume.

use std::path::{self, Path};

use super::sources::Ignored;
use super::{CONFIG, Config, ConfigError, Origin, Setting, redaction};
use crate::text::HIDDEN;

/// The settings that authenticate clients of the API.
const API_KEYS: [&str; 4] = ["token_key_file", "token_secret_file", "token_jwks_url", "auth_url"];
/// The settings that use the claims of the API's tokens. They have no effect without a key.
const API_CLAIMS: [&str; 5] =
    ["token_issuer", "token_audience", "token_reject_claim", "user_subscribe", "user_publish"];
/// The settings that authenticate clients of the Mercure hub.
const HUB_KEYS: [&str; 4] = [
    "mercure_publisher_key_file",
    "mercure_subscriber_key_file",
    "mercure_publisher_jwks_url",
    "mercure_subscriber_jwks_url",
];
/// The settings that check the claims of the hub's tokens.
const HUB_CLAIMS: [&str; 2] = ["mercure_issuer", "mercure_audience"];

/// The end of the path that the systemd unit passes as `--data-dir`. An operator who edits the settings doesn't see that
/// flag.
const SERVICE_DATA_DIR: &str = "var/lib/repl";

/// The file in which [`DataDir`](crate::storage::DataDir) stores the node's identity. A new node doesn't have it yet.
const IDENTITY_FILE: &str = "node.json";

impl Config {
    /// Checks that authentication is not disabled by accident. A temporary node is exempt, since it may use the
    /// production configuration file without the production keys.
    ///
    /// # Errors
    /// The settings show that tokens were intended, but the node has no key to verify them.
    pub(super) fn check_keys(&self) -> Result<(), ConfigError> {
        if self.has_token_keys() || self.insecure || self.temporary {
            return Ok(());
        }

        let is_for_disabled_hub = |fields: &[&str], field| !self.is_mercure_enabled() && fields.contains(&field);
        let is_key = |field| API_KEYS.contains(&field) || is_for_disabled_hub(&HUB_KEYS, field);
        let is_claim = |field| API_CLAIMS.contains(&field) || is_for_disabled_hub(&HUB_CLAIMS, field);
        let refusal = |fault: &str| {
            format!(
                "{fault}, and the node has no key to verify tokens: give it one (REPL_TOKEN_SECRET, --token-key-file or \
                 --token-jwks-url), or use --insecure to run without"
            )
        };

        // An auth URL is no substitute for a key here: it would accept the tokens that the operator means to reject.
        if let Some(rule) = self.token_reject_claim.first() {
            let setting = Setting::of("token_reject_claim");
            return Err(self.sources.invalid_value(setting, &rule.to_string(), refusal("is for tokens")));
        }
        if self.has_keys() {
            return Ok(());
        }

        for (field, name, ignored) in self.sources.ignored() {
            let (text, reason) = match ignored {
                Ignored::Empty if is_key(field) => ("", refusal("is empty")),
                // An ignored `REPL_CONFIG` counts too, since the file that it names may set the key.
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

    /// # Errors
    /// The service would ignore a configured data directory. Or a new node would write to a path that contains an
    /// unexpanded variable or `~`. A node that already has data only gets a warning for that.
    pub(crate) fn check_paths(&self) -> Result<(), ConfigError> {
        // The package's own settings name the service's directory, and a flag may point to a mounted copy of it.
        let setting = Setting::of("data_dir");
        let is_service_dir = |path: &str| Path::new(path) == Path::new("/").join(SERVICE_DATA_DIR);
        if self.data_dir.ends_with(SERVICE_DATA_DIR)
            && self.sources.origin(setting) == Origin::Flag
            && !self.sources.overridden(setting).all(|(_, path)| is_service_dir(path))
            && let Some(conflict) = self.overridden_data_dirs().next()
        {
            return Err(ConfigError::ServiceDataDir { conflict });
        }

        match self.unexpanded_paths().next() {
            Some(error) if !self.data_dir.join(IDENTITY_FILE).exists() => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns warnings about the ignored values and unexpanded paths that don't prevent the node from starting.
    pub(super) fn guard_warnings(&self) -> impl Iterator<Item = String> {
        let misnamed = self.sources.ignored().iter().filter(|(.., ignored)| *ignored == Ignored::Misnamed);
        let misnamed = misnamed.map(|(_, name, _)| format!("{name} {MISNAMED}"));
        let unexpanded =
            self.unexpanded_paths().map(|error| format!("{error}, and move what the node has stored there"));
        misnamed.chain(unexpanded).chain(self.overridden_data_dirs())
    }

    /// Describes each configured data directory that the node doesn't use. An operator who has moved the data there would
    /// otherwise get an empty cluster without notice. A temporary node is meant to leave the configured one alone.
    fn overridden_data_dirs(&self) -> impl Iterator<Item = String> {
        let setting = Setting::of("data_dir");
        let is_ignored = |path: &str| !self.temporary && !is_same_directory(path.as_ref(), &self.data_dir);
        self.sources.overridden(setting).filter(move |(_, path)| is_ignored(path)).map(|(origin, path)| {
            format!(
                "{} names {}, but {} overrides it: the node keeps its data in {}",
                origin.name(setting),
                redaction::valid(setting, path),
                self.sources.name(setting),
                self.sources.shown(setting).concat(),
            )
        })
    }

    /// Returns an error for each unexpanded path that the node would create. Paths that it only reads need no check,
    /// since opening them fails.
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

fn is_same_directory(one: &Path, other: &Path) -> bool {
    let resolve = |path: &Path| path.canonicalize().or_else(|_| path::absolute(path)).ok();
    resolve(one) == resolve(other)
}

/// Whether a path contains syntax that a shell, a template engine, Windows or systemd should have expanded.
fn is_unexpanded(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let in_name = |letter: char| letter.is_ascii_alphabetic() || letter == '_';
    let is_name = |name: &str| name.len() > 2 && name.chars().all(in_name);
    let is_systemd_specifier =
        |part: &str| part.strip_prefix('%').is_some_and(|rest| rest.len() == 1 && rest.starts_with(in_name));

    let has_tilde = text.starts_with('~') || text.split('/').any(|part| part == "~");
    let has_systemd_specifier = text.split('/').any(is_systemd_specifier);
    let has_shell_variable =
        text.split('$').skip(1).any(|rest| rest.starts_with(['{', '(']) || rest.starts_with(in_name));
    let has_windows_variable = text.split('%').skip(1).any(|rest| is_name(rest) && text.contains(&format!("%{rest}%")));
    has_tilde || has_systemd_specifier || has_shell_variable || has_windows_variable || text.contains("{{")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_an_unexpanded_variable_tilde_or_template_is_detected() {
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
