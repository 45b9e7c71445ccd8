//! The definition of a setting: its name (as a flag, a variable and a TOML key), its help, its default and its bounds.

use super::SETTINGS;
use super::value::Value;

/// A row of the table of settings.
#[derive(Debug)]
#[non_exhaustive]
pub struct Setting {
    /// The name of the field that holds the value: `data_dir`.
    pub field: &'static str,
    pub help: &'static str,
    /// The heading under which `--help` lists the setting. The group [`Self::HIDDEN`] is left out of the help.
    pub group: &'static str,
    pub kind: Kind,
    /// The default value.
    pub fallback: Fallback,
    pub min: Option<&'static str>,
    pub max: Option<&'static str>,
}

/// How many values a setting takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// `true` or `false`; a flag alone means `true`.
    Switch,
    /// The setting takes one value. Holds the value's placeholder in `--help`, such as `URL`.
    One(&'static str),
    /// Any number of values: a repeated flag, commas, or a TOML array.
    Many(&'static str),
}

/// The default of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fallback {
    Value(&'static str),
    /// The setting has no default value. Holds the help text that says what happens if it is left unset.
    Unset(&'static str),
}

impl Setting {
    /// The group of settings for tests and experts.
    pub const HIDDEN: &str = "Internals";

    /// The name in the file: `data-dir`.
    #[must_use]
    pub fn name(&self) -> String {
        self.field.replace('_', "-")
    }

    /// The name on the command line: `--data-dir`.
    #[must_use]
    pub fn flag(&self) -> String {
        format!("--{}", self.name())
    }

    /// The name in the environment: `REPL_DATA_DIR`.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("REPL_{}", self.field.to_ascii_uppercase())
    }

    pub(super) fn of(field: &str) -> &'static Self {
        SETTINGS.iter().find(|setting| setting.field == field).expect("each field has a row")
    }

    /// Whether the setting determines a node's addresses, the files that it writes, or its cluster.
    pub(super) fn is_node_specific(&self) -> bool {
        const ADDRESSES: [&str; 5] = ["listen", "peer_listen", "metrics_listen", "advertise", "advertise_peer"];
        const FILES: [&str; 3] = ["data_dir", "admin_socket", "ready_file"];
        ADDRESSES.contains(&self.field) || FILES.contains(&self.field) || self.group == "Cluster"
    }

    pub(super) const fn new<V: Value>(
        field: &'static str,
        help: &'static str,
        group: &'static str,
        fallback: Fallback,
        min: Option<&'static str>,
        max: Option<&'static str>,
    ) -> Self {
        Self { field, help, group, kind: V::KIND, fallback, min, max }
    }
}

/// Generates three items from the definitions of the settings: a struct with a field for each setting, the list
/// `SETTINGS`, and the function `read` that parses the values.
macro_rules! settings {
    (
        $(#[$doc:meta])*
        pub struct $name:ident;
        $($group:expr => {
            $(
                $(#[doc = $help:literal])+
                $field:ident: $type:ty = $fallback:expr $(, from $min:literal)? $(, to $max:literal)?;
            )+
        })+
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        #[cfg_attr(test, derive(PartialEq))]
        pub struct $name {
            $($($(#[doc = $help])+ pub(crate) $field: $type,)+)+
            /// Where each value came from.
            pub(crate) sources: Sources,
        }

        /// Every setting, in the order of the help.
        pub static SETTINGS: &[Setting] = &[
            $($(Setting::new::<$type>(
                stringify!($field),
                concat!($($help),+),
                $group,
                $fallback,
                settings!(@bound $($min)?),
                settings!(@bound $($max)?),
            ),)+)+
        ];

        impl $name {
            /// Parses all values. Adds the invalid ones to `errors`.
            pub(super) fn read(sources: Sources, errors: &mut Vec<ConfigError>) -> Option<Self> {
                // Match all fields in one pattern. With a `?` for each field, the generated drop code would grow
                // quadratically with the number of fields.
                let ($($(Some($field),)+)+) = ($($(
                    sources.read(Setting::of(stringify!($field))).map_err(|error| errors.push(error)).ok(),
                )+)+) else {
                    return None;
                };
                Some(Self { $($($field,)+)+ sources })
            }
        }
    };
    (@bound $bound:literal) => { Some($bound) };
    (@bound) => { None };
}
pub(super) use settings;
