//! Settings from environment variables.

use std::ffi::{OsStr, OsString};

use super::{CONFIG, ConfigError, SETTINGS, Setting};
use crate::text;

/// Variables that client commands read, and nodes ignore.
const FOR_CLIENTS: [&str; 3] = ["REPL_CONTEXT", "REPL_SERVER", "REPL_TOKEN"];

/// Reads the settings among the variables. Adds unknown names that start with `REPL_` and values that are not UTF-8 to
/// `errors`.
pub(super) fn read(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    errors: &mut Vec<ConfigError>,
) -> Vec<(&'static Setting, String)> {
    let mut found = Vec::new();
    for (name, value) in variables {
        let name = name.to_string_lossy();
        if !name.starts_with("REPL_") || FOR_CLIENTS.contains(&&*name) || is_service_link(&name, &value) {
            continue;
        }
        let setting = SETTINGS.iter().chain([&CONFIG]).find(|setting| setting.variable() == name);
        match (setting, value.into_string()) {
            (None, _) => errors.push(ConfigError::unknown_variable(&name)),
            (Some(setting), Err(_)) => errors.push(ConfigError::NotUnicode { name: setting.variable() }),
            (Some(setting), Ok(value)) => match text::unquoted(&value) {
                // Unit files and compose files can only omit a variable by leaving it empty.
                "" => {}
                value => found.push((setting, value.to_owned())),
            },
        }
    }
    found
}

/// Whether Kubernetes has set the variable, as it does in every pod for a service named `repl` or `repl-…`:
/// `REPL_SERVICE_HOST`, `REPL_PORT_7375_TCP_ADDR` ("Discovering services" in its documentation).
fn is_service_link(name: &str, value: &OsStr) -> bool {
    let is_url = || value.to_string_lossy().contains("://");
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_PORT_") && (name.contains("_TCP") || name.contains("_UDP"))
        // With a plain number, `REPL_LISTEN` was probably meant.
        || name.ends_with("_PORT") && is_url()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_links_are_not_settings_and_no_setting_looks_like_one() {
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
    fn quotes_from_an_env_file_are_stripped() {
        let variables = [("REPL_LOG_LEVEL", "\"debug\"\r"), ("REPL_DATA_DIR", "''"), ("REPL_JOIN", "a,b")];
        let found = read(variables.map(|(name, value)| (name.into(), value.into())), &mut Vec::new());
        let found: Vec<_> = found.iter().map(|(setting, value)| (setting.field, value.as_str())).collect();
        assert_eq!(found, [("log_level", "debug"), ("join", "a,b")]);
    }
}
