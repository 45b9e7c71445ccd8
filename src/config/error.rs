//! Why settings are refused.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::{CONFIG, SETTINGS, SecretError, Setting, secret_advice, stray};

/// Why settings are refused: where the error is, and what to do about it. `name` is the setting as it was given: a
/// flag, a variable, or a line of the file.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConfigError {
    #[error("can't read the configuration file {}", path.display())]
    FileUnreadable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{}, line {line}: invalid TOML: {message}", path.display())]
    Syntax { path: PathBuf, line: usize, message: String },
    #[error("{}, line {line}: unknown setting `{name}`: {advice}", path.display())]
    UnknownKey { path: PathBuf, line: usize, name: String, advice: String },
    /// An environment variable looks like a misspelt setting.
    #[error("unknown setting {name} in the environment: {advice}")]
    UnknownVariable { name: String, advice: String },
    #[error("{name} is not valid UTF-8")]
    NotUnicode { name: String },
    /// No setting takes a value of this TOML type.
    #[error("{}, line {line}: `{name}` is a {kind}, not a string, a number, true, false, or a list of them", path.display())]
    ValueKind { path: PathBuf, line: usize, name: String, kind: &'static str },
    #[error("{name}: {} {reason}", if text.is_empty() { "its value".to_owned() } else { format!("`{text}`") })]
    Value { name: String, text: String, reason: String },
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(
        "{bootstrap} creates a cluster, but {join} joins one: use --bootstrap on the first node only, and --join on the others"
    )]
    BootstrapAndJoin { bootstrap: String, join: String },
    #[error("{expect} creates a cluster of voters, but {learner} makes this node a learner: leave out one of them")]
    ExpectedLearner { expect: String, learner: String },
    /// A setting requires another one that is missing, such as a certificate without its key.
    #[error("{name} also needs {missing}")]
    Alone { name: String, missing: String },
    #[error(
        "{name} also needs {issuer}, since a provider may sign for all of its customers with the same keys: set it to \
         the `iss` claim of your tokens"
    )]
    NoIssuer { name: String, issuer: String },
    #[error(
        "{name} also needs --token-reject-claim, since providers also issue tokens to machines, to anonymous visitors \
         and before a sign-in is complete: docs/identity-providers.md, or /docs/identity-providers of a node, has the \
         rules for your provider. If every valid token belongs to a signed-in user or your backend, set it to `none`"
    )]
    NoClaimRules { name: String },
    #[error(
        "{name}: {address} is reachable from other machines, but clients are not authenticated: require tokens \
         (--token-key-file), listen on loopback, or use --insecure to let everyone who reaches that address publish and read"
    )]
    OpenToAll { name: String, address: String },
    #[error(
        "{name}: {address} is reachable from other machines: give every node the same --cluster-secret-file (create one \
         with `openssl rand -hex 32`) or a certificate (--peer-tls-cert), or listen for peers on loopback"
    )]
    PeersWithoutSecret { name: String, address: String },
    /// The other nodes couldn't connect to this one.
    #[error(
        "{name}: {peer} is another machine, which can't reach this node at {address}: give every node the same \
         --cluster-secret-file or a certificate, and set --peer-listen to an address that the others reach"
    )]
    OutOfReach { name: String, peer: String, address: String },
    /// A node that listens on all addresses can't know which one to give to others.
    #[error("{name}: {address} means every address of this machine: set {advertise} to the one that others connect to")]
    Unspecified { name: String, address: String, advertise: String },
    #[error("{name}: {address} is already used for clients: choose another port for peers")]
    SamePort { name: String, address: String },
    #[error(
        "{name}: the path {} has {} bytes, but a socket's can have at most {max}: set --admin-socket to a shorter one, such \
         as /run/repl.sock", path.display(), path.as_os_str().len()
    )]
    SocketPath { name: String, path: PathBuf, max: usize },
    #[error(
        "{conflict}. The service can use no other directory: remove that setting, and mount your volume there instead"
    )]
    ServiceDataDir { conflict: String },
    #[error("{name} must be at least three times --heartbeat, or a single late heartbeat causes an election")]
    ElectionTimeout { name: String },
}

impl ConfigError {
    pub(super) fn unknown_key(path: &Path, line: usize, name: &str) -> Self {
        let advice = if name == CONFIG.name() {
            "a configuration file can't include another one".to_owned()
        } else if name == "server" {
            // `server` is probably a `[server]` section, as many other programs have. Suggesting the most similar
            // setting, `sender`, would mislead.
            NO_SUGGESTION.to_owned()
        } else {
            let suggestion =
                nearest(name, SETTINGS.iter().map(Setting::name)).map(|known| format!("did you mean `{known}`?"));
            secret_advice(name).or(suggestion).unwrap_or_else(|| NO_SUGGESTION.to_owned())
        };
        Self::UnknownKey { path: path.to_owned(), line, name: stray(name), advice }
    }

    pub(super) fn unknown_variable(name: &str) -> Self {
        let contents = SETTINGS.iter().filter_map(Setting::content_variable).map(str::to_owned);
        let nearest = nearest(name, SETTINGS.iter().map(Setting::variable).chain(contents));
        let advice = nearest.map_or_else(|| NO_SUGGESTION.to_owned(), |known| format!("did you mean {known}?"));
        Self::UnknownVariable { name: name.to_owned(), advice }
    }
}

const NO_SUGGESTION: &str = "see `repl --help` for all settings";

/// Below this similarity a suggestion is more often wrong than right.
pub(super) const SIMILARITY_MIN: f64 = 0.8;

/// The known name that is most similar to a misspelt one, if any is similar enough.
pub(super) fn nearest(name: &str, known: impl IntoIterator<Item = String>) -> Option<String> {
    let normalize = |name: &str| name.trim_start_matches("REPL_").to_lowercase().replace('-', "_");
    let similarity = |known: &String| strsim::jaro_winkler(&normalize(name), &normalize(known));
    let similar = known.into_iter().filter(|known| similarity(known) >= SIMILARITY_MIN);
    similar.max_by(|a, b| similarity(a).total_cmp(&similarity(b)))
}
