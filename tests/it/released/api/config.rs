//! `repl::config` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::ffi::OsString;
use std::fmt::{Debug, Display};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use repl::config::{
    Advertised, AudienceUrl, AuthUrl, CONFIG, ClusterSecret, CollectorUrl, ConfigError, CorsOrigin, Fallback, Given,
    HeaderName, JoinTarget, JwksUrl, Kind, Loaded, LogFormat, Origin, PeerAddress, SETTINGS, SecretError, Setting,
    Settings, Size, Sources, duration, examine, load, load_reporting_all_errors, reachable, size, template,
};
use repl::domain::{Pattern, Retention};

const _: fn() -> &'static Setting = || &CONFIG;
const _: fn() -> &'static [Setting] = || SETTINGS;
const _: fn(&str) -> Result<Duration, String> = duration;
const _: fn(SocketAddr) -> SocketAddr = reachable;
const _: fn(&str) -> Result<Size, String> = size;
const _: fn() -> String = template;
fn call_examine(
    flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Loaded, Vec<ConfigError>> {
    examine(flags, environment)
}
fn call_load(
    flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Loaded, ConfigError> {
    load(flags, environment)
}
fn call_load_reporting_all_errors(
    flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Loaded, Vec<ConfigError>> {
    load_reporting_all_errors(flags, environment)
}

variants! { Advertised { Url(String), Host(PeerAddress) } }
implements! { Advertised: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&Advertised, &str, u16) -> String = Advertised::url;

implements! { AudienceUrl: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&AudienceUrl) -> &str = AudienceUrl::as_str;

implements! { AuthUrl: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&AuthUrl) -> &str = AuthUrl::as_str;

implements! { ClusterSecret: Send + Sync + Debug + Clone + Eq }
const _: usize = ClusterSecret::LEN_BYTES_MIN;
const _: usize = ClusterSecret::LEN_BYTES_MAX;
const _: fn(&Path) -> Result<ClusterSecret, SecretError> = ClusterSecret::read;
const _: fn(&ClusterSecret) -> &[u8] = ClusterSecret::as_bytes;

implements! { CollectorUrl: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&CollectorUrl) -> String = CollectorUrl::traces;

variants! { ConfigError {
    FileUnreadable { path: PathBuf, source: io::Error }, Syntax { path: PathBuf, line: usize, message: String },
    UnknownKey { path: PathBuf, line: usize, name: String, advice: String },
    UnknownVariable { name: String, advice: String }, NotUnicode { name: String },
    ValueKind { path: PathBuf, line: usize, name: String, kind: &'static str },
    Value { name: String, text: String, reason: String }, Secret(SecretError),
    BootstrapAndJoin { bootstrap: String, join: String }, ExpectedLearner { expect: String, learner: String },
    Alone { name: String, missing: String }, OpenToAll { name: String, address: String },
    PeersWithoutSecret { name: String, address: String }, OutOfReach { name: String, peer: String, address: String },
    Unspecified { name: String, address: String, advertise: String }, SamePort { name: String, address: String },
    SocketPath { name: String, path: PathBuf, max: usize }, ElectionTimeout { name: String },
} }
implements! { ConfigError: Send + Sync + Error + From<SecretError> }

implements! { CorsOrigin: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&CorsOrigin) -> &str = CorsOrigin::as_str;

variants! { Fallback { Value(&'static str), Unset(&'static str) } }
implements! { Fallback: Send + Sync + Debug + Copy + Eq }

implements! { HeaderName: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&HeaderName) -> &str = HeaderName::as_str;

variants! { JoinTarget { Peer(PeerAddress), Service(String) } }
implements! { JoinTarget: Send + Sync + Debug + Display + Clone + Eq + PartialOrd }
const _: fn(&JoinTarget) -> bool = JoinTarget::is_local;

implements! { JwksUrl: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&JwksUrl) -> &str = JwksUrl::as_str;

variants! { Kind { Switch, One(&'static str), Many(&'static str) } }
implements! { Kind: Send + Sync + Debug + Copy + Eq }

fields! { Loaded { settings: Settings, given: Sources } }
implements! { Loaded: Send + Sync + Debug }

variants! { LogFormat { Auto, Text, Json } }
implements! { LogFormat: Send + Sync + Debug + Copy + Eq + PartialOrd }

variants! { Origin { Flag, Environment, File { path: PathBuf, line: usize }, Default } }
implements! { Origin: Send + Sync + Debug + Clone + Eq }
const _: fn(&Origin, &Setting) -> String = Origin::name;

implements! { PeerAddress: Send + Sync + Debug + Clone + Eq + PartialOrd }
const _: fn(&PeerAddress) -> &str = PeerAddress::host;
const _: fn(&PeerAddress, u16) -> String = PeerAddress::with_port;
const _: fn(&PeerAddress) -> bool = PeerAddress::is_local;

variants! { SecretError {
    Unreadable { path: PathBuf, source: io::Error }, Short { path: PathBuf, len_bytes: usize }, Long { path: PathBuf },
} }
implements! { SecretError: Send + Sync + Error }

fields! { Setting {
    field: &'static str, help: &'static str, group: &'static str, kind: Kind, fallback: Fallback,
    min: Option<&'static str>, max: Option<&'static str>,
} }
implements! { Setting: Send + Sync + Debug }
const _: &str = Setting::HIDDEN;
const _: fn(&Setting) -> String = Setting::name;
const _: fn(&Setting) -> String = Setting::flag;
const _: fn(&Setting) -> String = Setting::variable;

fields! { Settings {
    listen: SocketAddr, peer_listen: Option<SocketAddr>, advertise: Option<Advertised>,
    advertise_peer: Option<PeerAddress>, tls_cert: Option<PathBuf>, tls_key: Option<PathBuf>,
    cors_origin: Vec<CorsOrigin>, insecure: bool, token_key_file: Vec<PathBuf>, token_secret_file: Vec<PathBuf>,
    token_jwks_url: Option<JwksUrl>, auth_url: Option<AuthUrl>, auth_header: Vec<HeaderName>,
    token_audience: Option<String>, token_issuer: Option<String>, token_life_max: Duration,
    anonymous_subscribe: Vec<Pattern>, anonymous_publish: Vec<Pattern>, mercure_publisher_key_file: Vec<PathBuf>,
    mercure_subscriber_key_file: Vec<PathBuf>, mercure_anonymous: bool, mercure_legacy_tokens: bool,
    mercure_issuer: Vec<String>, mercure_audience: Option<AudienceUrl>, mercure_cookie: Option<String>,
    mercure_subscriptions: bool, mercure_history: u64, mercure_history_bytes: Size, mercure_history_age: Duration,
    bootstrap: bool, bootstrap_expect: Option<u64>, join: Vec<JoinTarget>, learner: bool,
    cluster_secret_file: Option<PathBuf>, peer_tls_cert: Option<PathBuf>, peer_tls_key: Option<PathBuf>,
    peer_tls_ca: Option<PathBuf>, data_dir: PathBuf, checkpoint_bytes: Size, checkpoint_interval: Duration,
    auto_create: bool, inboxes: bool, max_messages: u64, max_bytes: Size, max_age: Duration, presence: Vec<Pattern>,
    presence_grace: Duration, key_max_age: Duration, key_max_count: u64, message_bytes_max: Size,
    publish_timeout: Duration, keep_alive: Duration, max_connections: u64, max_connections_per_address: u64,
    idle_timeout: Duration, max_connection_rate: u64, max_publish_rate: Option<u64>, max_creation_rate: u64,
    max_topics: u64, max_tickets_per_subject: u64, max_streams_per_subject: u64, replay_bytes_max: Size,
    admin_socket: Option<PathBuf>, drain_window: Duration, ready_file: Option<PathBuf>, log_format: LogFormat,
    log_level: String, otlp_endpoint: Option<CollectorUrl>, trace_ratio: f64, heartbeat: Duration,
    reload_interval: Duration, election_timeout: Duration,
} }
implements! { Settings: Send + Sync + Debug + Clone + Default + PartialEq }
const _: fn(&Settings) -> Vec<&'static str> = Settings::warnings;
const _: u16 = Settings::PEER_PORT;
const _: fn(&Settings) -> SocketAddr = Settings::peer_listen_address;
const _: fn(&Settings, SocketAddr) -> String = Settings::client_url;
const _: fn(&Settings, SocketAddr) -> String = Settings::peer_address;
const _: fn(&Settings, SocketAddr) -> String = Settings::peer_host;
const _: fn(&Settings) -> PathBuf = Settings::admin_socket_path;
const _: fn(&Settings) -> Retention = Settings::retention;
const _: fn(&Settings) -> bool = Settings::expects_peers;
const _: fn(&Settings) -> bool = Settings::authenticates_peers;
const _: fn(&Settings) -> bool = Settings::is_mercure_enabled;
const _: fn(&Settings) -> bool = Settings::requires_auth;
const _: fn(&Settings) -> Result<Option<ClusterSecret>, ConfigError> = Settings::cluster_secret;
const _: fn(&Settings) -> bool = Settings::peers_prove_themselves;
const _: fn(&Settings) -> bool = Settings::asks_for_tokens;

implements! { Size: Send + Sync + Debug + Copy + Ord }
const fn size_new(bytes: u64) -> Size {
    Size::new(bytes)
}
const fn size_bytes(it: Size) -> u64 {
    Size::bytes(it)
}

implements! { Sources: Send + Sync + Debug + Default }
const _: fn(&Sources, &Setting) -> Origin = Sources::origin;
const _: fn(&Sources, &Setting) -> Vec<String> = Sources::texts;
const _: fn(&Sources, &Setting) -> Vec<String> = Sources::values;
const _: fn(&Sources, &Setting, &str, String) -> ConfigError = Sources::invalid_value;
const _: fn(&Sources, &Setting, &str, String) -> ConfigError = Sources::wrong;

same! { Given = Sources }
