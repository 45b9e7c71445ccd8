//! Old names in [`crate::config`].

use crate::config::{ConfigError, Setting, Settings, Sources};

#[deprecated(note = "renamed to `Sources`")]
pub type Given = Sources;

impl Settings {
    #[deprecated(note = "renamed to `authenticates_peers`")]
    #[must_use]
    pub fn peers_prove_themselves(&self) -> bool {
        self.authenticates_peers()
    }

    #[deprecated(note = "renamed to `requires_auth`")]
    #[must_use]
    pub fn asks_for_tokens(&self) -> bool {
        self.requires_auth()
    }
}

impl Sources {
    #[deprecated(note = "renamed to `invalid_value`")]
    #[must_use]
    pub fn wrong(&self, setting: &Setting, text: &str, reason: String) -> ConfigError {
        self.invalid_value(setting, text, reason)
    }
}

#[deprecated(note = "renamed to `load_reporting_all_errors`")]
pub use crate::config::load_reporting_all_errors as examine;
