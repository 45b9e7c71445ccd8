//! Old names and types in [`crate::config`].

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::{
    Advertised, Alternatives, AudienceUrl, AuthUrl, ClusterSecret, CollectorUrl, Config, ConfigError, CorsOrigin,
    HeaderName, JoinTarget, JwksUrl, LogFormat, PeerAddress, SETTINGS, Setting, Size, Sources,
};
use crate::domain::{Pattern, Retention};
use crate::text::Input;

/// Valid settings, and where each came from.
#[derive(Debug)]
pub struct Loaded {
    pub settings: Settings,
    /// Where each value came from.
    pub given: Sources,
}

/// As [`Config::load`], for the settings that [`Settings`] has a field for.
///
/// # Errors
/// The first error. Any other setting is one, unless it has its default.
#[deprecated(note = "refuses the settings that `Settings` has no field for: use `Config::load` and `Server::run`")]
pub fn load(
    flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Loaded, ConfigError> {
    Config::load_reporting_all_errors(flags, environment)
        .and_then(Loaded::of)
        .map_err(|mut errors| errors.swap_remove(0))
}

/// Like [`load`], but reports all errors.
///
/// # Errors
/// Those of [`Config::load_reporting_all_errors`], or else all settings that [`load`] refuses.
#[deprecated(note = "refuses the settings that `Settings` has no field for: use `Config::load_reporting_all_errors`")]
pub fn load_reporting_all_errors(
    flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Loaded, Vec<ConfigError>> {
    Config::load_reporting_all_errors(flags, environment).and_then(Loaded::of)
}

impl Loaded {
    /// Refuses what [`Settings`] would drop: a node that runs without one of its settings may be open to all.
    fn of(config: Config) -> Result<Self, Vec<ConfigError>> {
        let (given, defaults) = (config.sources.clone(), Sources::default());
        let is_dropped = |setting: &&Setting| {
            given.content(setting).is_some()
                || setting.has_alternatives() && given.values(setting).len() > 1
                || !Settings::FIELDS.contains(&setting.field) && given.values(setting) != defaults.values(setting)
        };
        let refusal = |setting| ConfigError::Alone {
            name: given.name(setting),
            missing: "`Config::load` and `Server::run` in place of `config::load` and `server::run`".to_owned(),
        };
        let refusals: Vec<_> = SETTINGS.iter().filter(is_dropped).map(refusal).collect();
        if refusals.is_empty() { Ok(Self { settings: Settings::of(config), given }) } else { Err(refusals) }
    }
}

/// The type in [`Settings`] of a field that is a `T` in [`Config`].
trait Released<T> {
    fn of(value: T) -> Self;
    fn complete(self) -> T;
}

impl<T> Released<T> for T {
    fn of(value: T) -> Self {
        value
    }

    fn complete(self) -> T {
        self
    }
}

impl Released<Option<Input>> for Option<PathBuf> {
    fn of(input: Option<Input>) -> Self {
        input?.path().map(PathBuf::from)
    }

    fn complete(self) -> Option<Input> {
        self.map(Input::file)
    }
}

impl Released<Vec<Input>> for Vec<PathBuf> {
    fn of(inputs: Vec<Input>) -> Self {
        inputs.iter().filter_map(Input::path).map(PathBuf::from).collect()
    }

    fn complete(self) -> Vec<Input> {
        self.into_iter().map(Input::file).collect()
    }
}

impl Released<Alternatives> for Option<String> {
    fn of(Alternatives(texts): Alternatives) -> Self {
        texts.into_iter().next()
    }

    fn complete(self) -> Alternatives {
        Alternatives(Vec::from_iter(self))
    }
}

/// Expands the fields into [`Settings`], and its conversions from and to [`Config`].
macro_rules! released_settings {
    ($($field:ident: $type:ty,)+) => {
        /// The values of some settings, which [`SETTINGS`] explains. It never gets new fields: [`Config`] has all settings.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Settings {
            $(pub $field: $type,)+
        }

        impl Settings {
            const FIELDS: &[&str] = &[$(stringify!($field)),+];

            fn of(config: Config) -> Self {
                Self { $($field: Released::of(config.$field),)+ }
            }

            /// The other settings have their defaults.
            pub(super) fn complete(&self) -> Config {
                let Self { $($field,)+ } = self.clone();
                Config { $($field: Released::complete($field),)+ ..Config::default() }
            }
        }
    };
}

released_settings! {
    listen: SocketAddr,
    peer_listen: Option<SocketAddr>,
    advertise: Option<Advertised>,
    advertise_peer: Option<PeerAddress>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    cors_origin: Vec<CorsOrigin>,
    insecure: bool,
    token_key_file: Vec<PathBuf>,
    token_secret_file: Vec<PathBuf>,
    token_jwks_url: Option<JwksUrl>,
    auth_url: Option<AuthUrl>,
    auth_header: Vec<HeaderName>,
    token_audience: Option<String>,
    token_issuer: Option<String>,
    token_life_max: Duration,
    anonymous_subscribe: Vec<Pattern>,
    anonymous_publish: Vec<Pattern>,
    mercure_publisher_key_file: Vec<PathBuf>,
    mercure_subscriber_key_file: Vec<PathBuf>,
    mercure_anonymous: bool,
    mercure_legacy_tokens: bool,
    mercure_issuer: Vec<String>,
    mercure_audience: Option<AudienceUrl>,
    mercure_cookie: Option<String>,
    mercure_subscriptions: bool,
    mercure_history: u64,
    mercure_history_bytes: Size,
    mercure_history_age: Duration,
    bootstrap: bool,
    bootstrap_expect: Option<u64>,
    join: Vec<JoinTarget>,
    learner: bool,
    cluster_secret_file: Option<PathBuf>,
    peer_tls_cert: Option<PathBuf>,
    peer_tls_key: Option<PathBuf>,
    peer_tls_ca: Option<PathBuf>,
    data_dir: PathBuf,
    checkpoint_bytes: Size,
    checkpoint_interval: Duration,
    auto_create: bool,
    inboxes: bool,
    max_messages: u64,
    max_bytes: Size,
    max_age: Duration,
    presence: Vec<Pattern>,
    presence_grace: Duration,
    key_max_age: Duration,
    key_max_count: u64,
    message_bytes_max: Size,
    publish_timeout: Duration,
    keep_alive: Duration,
    max_connections: u64,
    max_connections_per_address: u64,
    idle_timeout: Duration,
    max_connection_rate: u64,
    max_publish_rate: Option<u64>,
    max_creation_rate: u64,
    max_topics: u64,
    max_tickets_per_subject: u64,
    max_streams_per_subject: u64,
    replay_bytes_max: Size,
    admin_socket: Option<PathBuf>,
    drain_window: Duration,
    ready_file: Option<PathBuf>,
    log_format: LogFormat,
    log_level: String,
    otlp_endpoint: Option<CollectorUrl>,
    trace_ratio: f64,
    heartbeat: Duration,
    reload_interval: Duration,
    election_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self::of(Config::default())
    }
}

#[deprecated(note = "renamed to `Sources`")]
pub type Given = Sources;

impl Settings {
    /// The port of a `--join` address without one.
    pub const PEER_PORT: u16 = Config::PEER_PORT;

    /// Combinations that work, but are probably a mistake.
    #[must_use]
    pub fn warnings(&self) -> Vec<&'static str> {
        self.complete().warnings()
    }

    /// The address to listen on for other nodes.
    #[must_use]
    pub fn peer_listen_address(&self) -> SocketAddr {
        self.complete().peer_listen_address()
    }

    /// The URL at which clients reach this node, which listens on `bound`.
    #[must_use]
    pub fn client_url(&self, bound: SocketAddr) -> String {
        self.complete().client_url(bound)
    }

    /// `host:port` at which other nodes reach this node, which listens on `bound`.
    #[must_use]
    pub fn peer_address(&self, bound: SocketAddr) -> String {
        self.complete().peer_address(bound)
    }

    /// The host of [`Self::peer_address`], without brackets.
    #[must_use]
    pub fn peer_host(&self, bound: SocketAddr) -> String {
        self.complete().peer_host(bound)
    }

    /// The path of the admin socket.
    #[must_use]
    pub fn admin_socket_path(&self) -> PathBuf {
        self.complete().admin_socket_path()
    }

    /// The default retention of topics.
    #[must_use]
    pub fn retention(&self) -> Retention {
        self.complete().retention()
    }

    /// Whether this node belongs, or will belong, to a cluster of several nodes.
    #[must_use]
    pub fn expects_peers(&self) -> bool {
        self.complete().expects_peers()
    }

    /// Whether nodes authenticate each other.
    #[must_use]
    pub fn authenticates_peers(&self) -> bool {
        self.complete().authenticates_peers()
    }

    /// Whether the Mercure hub is on.
    #[must_use]
    pub fn is_mercure_enabled(&self) -> bool {
        self.complete().is_mercure_enabled()
    }

    /// Whether clients are authenticated.
    #[must_use]
    pub fn requires_auth(&self) -> bool {
        self.complete().requires_auth()
    }

    /// Reads the cluster secret, if there is one.
    ///
    /// # Errors
    /// The file can't be read, or the secret is too short or too long.
    pub fn cluster_secret(&self) -> Result<Option<ClusterSecret>, ConfigError> {
        self.complete().cluster_secret()
    }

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
#[allow(deprecated, reason = "the old names keep working")]
pub use self::load_reporting_all_errors as examine;
