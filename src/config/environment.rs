//! Settings from environment variables.

use std::ffi::{OsStr, OsString};

use super::sources::Ignored;
use super::{CONFIG, ConfigError, SETTINGS, Setting, inputs};
use crate::text::{self, HIDDEN, Input};

/// Variables that client commands read, and nodes ignore.
const FOR_CLIENTS: [&str; 3] = ["REPL_CONTEXT", "REPL_SERVER", "REPL_TOKEN"];

/// What an environment variable holds.
#[derive(Debug, PartialEq)]
pub(super) enum Variable {
    /// The value of a setting.
    Text(String),
    /// A secret, key or certificate that would otherwise be read from a file.
    Content(Input),
    /// The variable is treated as unset. Holds its name and the reason.
    Ignored(String, Ignored),
}

/// Extracts the settings from environment variables. Adds misspelt names and values that are not UTF-8 to `errors`. A
/// name that resembles no setting is ignored, since some platforms and applications also use the prefix `REPL_`.
pub(super) fn read(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    errors: &mut Vec<ConfigError>,
) -> Vec<(&'static Setting, Variable)> {
    let mut found = Vec::new();
    for (name, value) in variables {
        let whole_name = name.to_string_lossy();
        let name = whole_name.trim_start_matches(|letter: char| !letter.is_ascii_graphic());
        let is_misnamed = name != whole_name;
        if !name.starts_with("REPL_") || FOR_CLIENTS.contains(&name) || is_service_link(name, &value) {
            continue;
        }

        let is_named = |setting: &&Setting| setting.variable() == name || setting.content_variable() == Some(name);
        match SETTINGS.iter().chain([&CONFIG]).find(is_named) {
            Some(setting) if is_misnamed => {
                found.push((setting, Variable::Ignored(name.to_owned(), Ignored::Misnamed)));
            }
            Some(setting) => match variable(setting, name, &value) {
                Ok(variable) => found.push((setting, variable)),
                Err(error) => errors.push(error),
            },
            None if !is_misnamed && resembles_setting(name) => errors.push(ConfigError::unknown_variable(name)),
            None => {}
        }
    }

    errors.extend(conflicts(&found));
    found
}

fn variable(setting: &Setting, name: &str, value: &OsStr) -> Result<Variable, ConfigError> {
    let value = value.to_str().ok_or_else(|| ConfigError::NotUnicode { name: name.to_owned() })?;

    // A variable that can hold either a path or the content, such as `REPL_TLS_CERT`, holds the content if it is PEM.
    let holds_content = |variable: &&str| *variable == name && (setting.variable() != name || inputs::is_pem(value));
    Ok(match (text::unquoted(value), setting.content_variable().filter(holds_content)) {
        ("", _) => Variable::Ignored(name.to_owned(), Ignored::Empty),
        (_, Some(variable)) => Variable::Content(inputs::content(variable, value)?),
        (text, None) => Variable::Text(text.to_owned()),
    })
}

/// Returns an error for each setting that is given twice: as a path in one variable, and as content in another.
fn conflicts(found: &[(&Setting, Variable)]) -> impl Iterator<Item = ConfigError> {
    found.iter().filter_map(|(setting, variable)| {
        let Variable::Content(content) = variable else { return None };
        let has_path =
            found.iter().any(|(other, variable)| other.field == setting.field && matches!(variable, Variable::Text(_)));
        if !has_path {
            return None;
        }

        let reason = format!("conflicts with {}: leave out one of them", setting.variable());
        Some(ConfigError::Value { name: content.to_string(), text: HIDDEN.to_owned(), reason })
    })
}

/// Whether a variable was probably meant to be a setting: its name is a setting's name with a typo, has words added or
/// missing at the end, or consists of two or more of the setting's words.
fn resembles_setting(variable: &str) -> bool {
    const SIMILARITY_MIN: f64 = 0.7;

    let name = variable.trim_start_matches("REPL_").to_lowercase().replace('-', "_");
    let resembles = |field: &str| {
        let begins_alike = name.split('_').zip(field.split('_')).all(|(one, other)| one == other);
        let is_part = name.contains('_') && name.split('_').all(|word| field.split('_').any(|own| own == word));
        let is_similar = |known: &str| strsim::normalized_damerau_levenshtein(&name, known) >= SIMILARITY_MIN;
        begins_alike || is_part || is_similar(field) || is_similar(field.trim_end_matches("_file"))
    };

    match &*name {
        // `REPL_PORT` probably means `REPL_LISTEN`, and `REPL_POLICY` means `REPL_POLICIES`.
        "port" | "policy" => true,
        // `REPL_USER` usually names a database's replication user, and is not short for `REPL_USER_HISTORY_BYTES`.
        "user" => false,
        _ => SETTINGS.iter().chain([&CONFIG]).any(|setting| resembles(setting.field)),
    }
}

/// Whether Kubernetes has set the variable, as it does in every pod for a service named `repl` or `repl-…`:
/// `REPL_SERVICE_HOST`, `REPL_PORT_7375_TCP_ADDR` ("Discovering services" in its documentation).
fn is_service_link(name: &str, value: &OsStr) -> bool {
    let is_url = || value.to_string_lossy().contains("://");
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || (name.contains("_PORT_") && (name.contains("_TCP") || name.contains("_UDP")))
        || (name.ends_with("_PORT") && is_url())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_service_link_variables_are_ignored_and_no_setting_collides_with_them() {
        let links = [
            ("REPL_SERVICE_HOST", "10.0.0.1"),
            ("REPL_SERVICE_PORT", "7375"),
            ("REPL_SERVICE_PORT_HTTP", "7375"),
            ("REPL_PORT", "tcp://10.0.0.1:7375"),
            ("REPL_PORT_7375_TCP", "tcp://10.0.0.1:7375"),
            ("REPL_PORT_7375_TCP_ADDR", "10.0.0.1"),
            ("REPL_PEERS_PORT_7376_TCP_PROTO", "tcp"),
        ];
        let mut errors = Vec::new();
        let found = read(links.map(|(name, value)| (name.into(), value.into())), &mut errors);
        assert!(found.is_empty() && errors.is_empty());
        for setting in SETTINGS {
            assert!(!is_service_link(&setting.variable(), "http://a".as_ref()), "{}", setting.variable());
        }
        read([("REPL_PORT".into(), "7375".into())], &mut errors);
        assert_eq!(errors.len(), 1);
    }

    #[test]
    fn only_variables_that_resemble_a_setting_are_refused() {
        let is_refused = |name: &str| {
            let mut errors = Vec::new();
            read([(format!("REPL_{name}").into(), "1".into())], &mut errors);
            !errors.is_empty()
        };
        let replit =
            ["ID", "SLUG", "OWNER", "OWNER_ID", "LANGUAGE", "HOME", "IDENTITY", "IDENTITY_KEY", "PUBKEYS", "IMAGE"];
        let others = ["IN_MICROVM", "ORG_ID", "URL", "VERSION", "HISTORY", "MODE", "USER", "PASSWORD"];
        assert_eq!(replit.into_iter().chain(others).filter(|name| is_refused(name)).collect::<Vec<_>>(), [""; 0]);
        for name in [
            "DATADIR",
            "LISTNE",
            "JION",
            "TOKEN_KEYS",
            "JWKS_URL",
            "SECRET_FILE",
            "CORS_ORIGINS",
            "data_dir",
            "CONFIG_FILE",
        ] {
            assert!(is_refused(name), "{name}");
        }
    }

    #[test]
    fn quotes_from_an_env_file_are_stripped() {
        let variables = [("REPL_LOG_LEVEL", "\"debug\"\r"), ("REPL_DATA_DIR", "''"), ("REPL_JOIN", "a,b")];
        let found = read(variables.map(|(name, value)| (name.into(), value.into())), &mut Vec::new());
        let found: Vec<_> = found.into_iter().map(|(setting, value)| (setting.field, value)).collect();
        let expected = [
            ("log_level", Variable::Text("debug".into())),
            ("data_dir", Variable::Ignored("REPL_DATA_DIR".into(), Ignored::Empty)),
            ("join", Variable::Text("a,b".into())),
        ];
        assert_eq!(found, expected);
    }
}
