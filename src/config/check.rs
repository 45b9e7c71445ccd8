//! Checks that the settings are consistent with each other.

use std::net::IpAddr;

use super::settings::is_loopback;
use super::{Config, ConfigError, Kind, Origin, SETTINGS, Setting};
use crate::domain::{ClaimRule, Pattern, PatternTemplate};
use crate::platform::SOCKET_PATH_BYTES_MAX;
use crate::text::Lookalike;

/// Refuses combinations that are unsafe or can't work.
///
/// # Errors
/// The first violated rule.
pub(super) fn check(config: &Config) -> Result<(), ConfigError> {
    let name = |field: &str| config.sources.name(Setting::of(field));
    // The error for a setting that was given without another setting that it requires.
    let requires = |given, missing| {
        let required = Setting::of(missing);
        let is_from_environment = config.sources.origin(Setting::of(given)) == Origin::Environment;
        let missing = match required.content_variable() {
            Some(variable) if is_from_environment => format!("{} or {variable}", required.flag()),
            _ => required.flag(),
        };
        Err(ConfigError::Alone { name: name(given), missing })
    };

    if config.bootstrap && !config.join.is_empty() {
        return Err(ConfigError::BootstrapAndJoin { bootstrap: name("bootstrap"), join: name("join") });
    }
    if config.bootstrap_expect.is_some() {
        if config.join.is_empty() {
            return requires("bootstrap_expect", "join");
        }
        if config.learner || config.ephemeral {
            // The nodes that bootstrap a cluster are all voters.
            let learner = name(if config.learner { "learner" } else { "ephemeral" });
            return Err(ConfigError::ExpectedLearner { expect: name("bootstrap_expect"), learner });
        }
    }
    if config.ephemeral && config.join.is_empty() {
        return requires("ephemeral", "join");
    }

    // Each of these groups must be set completely or not at all.
    let Config { tls_cert, tls_key, peer_tls_cert, peer_tls_key, peer_tls_ca, .. } = config;
    let clients = [("tls_cert", tls_cert.is_some()), ("tls_key", tls_key.is_some())];
    let peers = [("peer_tls_cert", peer_tls_cert), ("peer_tls_key", peer_tls_key), ("peer_tls_ca", peer_tls_ca)];
    let webhook = [
        ("webhook_url", config.webhook_url.is_some()),
        ("webhook_match", !config.webhook_match.is_empty()),
        ("webhook_secret_file", config.webhook_secret_file.is_some()),
    ];
    for group in [clients.as_slice(), &peers.map(|(field, file)| (field, file.is_some())), &webhook] {
        let given = group.iter().find(|(_, is_given)| *is_given);
        let missing = group.iter().find(|(_, is_given)| !is_given);
        if let (Some((given, _)), Some((missing, _))) = (given, missing) {
            return requires(given, missing);
        }
    }

    let publisher_keys = [
        (!config.mercure_publisher_key_file.is_empty(), "mercure_publisher_key_file"),
        (config.mercure_publisher_jwks_url.is_some(), "mercure_publisher_jwks_url"),
    ];
    let subscriber_keys = [
        (!config.mercure_subscriber_key_file.is_empty(), "mercure_subscriber_key_file"),
        (config.mercure_subscriber_jwks_url.is_some(), "mercure_subscriber_jwks_url"),
    ];
    match [publisher_keys, subscriber_keys].map(|keys| keys.into_iter().find(|(is_given, _)| *is_given)) {
        [None, Some((_, given))] => return requires(given, "mercure_publisher_key_file"),
        [Some((_, given)), None] if !config.mercure_anonymous => {
            return requires(given, "mercure_subscriber_key_file");
        }
        _ => {}
    }

    let key_urls = [
        ("token_jwks_url", &config.token_jwks_url, "token_issuer", &config.token_issuer.0),
        ("mercure_publisher_jwks_url", &config.mercure_publisher_jwks_url, "mercure_issuer", &config.mercure_issuer),
        ("mercure_subscriber_jwks_url", &config.mercure_subscriber_jwks_url, "mercure_issuer", &config.mercure_issuer),
    ];
    for (url_field, url, issuer_field, issuers) in key_urls {
        if url.is_some() && issuers.is_empty() {
            return Err(ConfigError::NoIssuer { name: name(url_field), issuer: Setting::of(issuer_field).flag() });
        }
    }
    if let Some(given) = config.identity_provider_field()
        && config.token_reject_claim.is_empty()
    {
        return Err(ConfigError::NoClaimRules { name: name(given) });
    }
    if !config.auth_site.is_empty() && config.auth_url.is_none() {
        return requires("auth_site", "auth_url");
    }
    if config.trusted_proxy_header.is_some() && config.trusted_proxy.is_empty() {
        return requires("trusted_proxy_header", "trusted_proxy");
    }
    if config.outbox_ca.is_some() && config.outbox_url_file.is_none() {
        return requires("outbox_ca", "outbox_url_file");
    }

    let listen = config.listen;
    let peer_listen = config.peer_listen_address();
    if config.is_exposed() && !config.requires_auth() {
        return Err(ConfigError::OpenToAll { name: name("listen"), address: listen.to_string() });
    }
    if !is_loopback(peer_listen.ip()) && !config.authenticates_peers() {
        return Err(ConfigError::PeersWithoutSecret { name: name("peer_listen"), address: peer_listen.to_string() });
    }
    if listen == peer_listen && listen.port() != 0 {
        return Err(ConfigError::SamePort { name: name("peer_listen"), address: listen.to_string() });
    }

    let unspecified = |field: &str, address: std::net::SocketAddr, advertise: &str| ConfigError::Unspecified {
        name: name(field),
        address: address.to_string(),
        advertise: Setting::of(advertise).flag(),
    };
    if config.expects_peers() && listen.ip().is_unspecified() && config.advertise.is_none() {
        return Err(unspecified("listen", listen, "advertise"));
    }
    if peer_listen.ip().is_unspecified() && config.advertise_peer.is_none() {
        // Without --peer-listen, the host of --listen is used.
        let field = if config.peer_listen.is_some() { "peer_listen" } else { "listen" };
        return Err(unspecified(field, peer_listen, "advertise_peer"));
    }

    let is_unreachable = config.advertise_peer.is_none() && is_loopback(peer_listen.ip());
    if let Some(remote) = config.join.iter().find(|peer| !peer.is_local())
        && is_unreachable
    {
        return Err(ConfigError::OutOfReach {
            name: name("join"),
            peer: remote.to_string(),
            address: peer_listen.to_string(),
        });
    }

    let socket = config.admin_socket_path();
    if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        return Err(ConfigError::SocketPath { name: name("admin_socket"), path: socket, max: SOCKET_PATH_BYTES_MAX });
    }

    if config.election_timeout < config.heartbeat.saturating_mul(3) {
        return Err(ConfigError::ElectionTimeout { name: name("election_timeout") });
    }
    Ok(())
}

impl Config {
    /// The warnings about combinations of settings, followed by those about individual values and files. Does blocking I/O.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let lookalikes = SETTINGS.iter().filter_map(|setting| self.lookalike_warning(setting));
        let combinations = self.combination_warnings().into_iter().map(str::to_owned);
        let patterns = SETTINGS.iter().filter_map(|setting| self.pattern_warning(setting));
        let syntax = SETTINGS.iter().filter_map(|setting| self.syntax_warning(setting));
        let value_warnings =
            lookalikes.chain(syntax).chain(patterns).chain(self.policy_warnings()).chain(self.secret_warnings());
        combinations.chain(self.guard_warnings()).chain(value_warnings).chain(self.claim_rule_warnings()).collect()
    }

    fn claim_rule_warnings(&self) -> impl Iterator<Item = String> {
        self.token_reject_claim.iter().filter_map(|rule| {
            let mistake = likely_mistake(rule)?;
            Some(format!("{}: `{rule}` {mistake}", self.sources.name(Setting::of("token_reject_claim"))))
        })
    }

    fn syntax_warning(&self, setting: &Setting) -> Option<String> {
        self.sources.literal_syntax(setting).map(|mistake| format!("{} {mistake}", self.sources.name(setting)))
    }

    fn pattern_warning(&self, setting: &Setting) -> Option<String> {
        let parse: fn(&str) -> Option<Pattern> = match setting.kind {
            Kind::Many("PATTERN") => |text| Pattern::parse(text).ok(),
            Kind::Many("TEMPLATE") => |text| Some(PatternTemplate::parse(text).ok()?.example()),
            Kind::Switch | Kind::One(_) | Kind::Many(_) => return None,
        };

        let mut patterns = self.sources.values(setting).into_iter().filter_map(|text| parse(&text));
        let warning = patterns.find_map(|pattern| {
            if pattern.as_str().contains(';') {
                return Some("a `;` counts as a part of a topic's name: separate the items with commas".to_owned());
            }
            pattern.wildcard_warning()
        })?;
        Some(format!("{}: {warning}", self.sources.name(setting)))
    }

    /// Warns of an invisible or typographic character in a value. An audience or a pattern with a no-break space is
    /// valid, for example, but doesn't match what the user intended.
    fn lookalike_warning(&self, setting: &Setting) -> Option<String> {
        let found = Lookalike::find(&self.sources.values(setting).concat())?;
        Some(format!("{} has {found}, which counts as a part of its value", self.sources.name(setting)))
    }

    /// Combinations that work, but are probably a mistake.
    fn combination_warnings(&self) -> Vec<&'static str> {
        let advertises_wildcard = self
            .advertise_peer
            .as_ref()
            .is_some_and(|peer| peer.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()));

        let warnings = [
            (
                self.auth_url.as_ref().is_some_and(|url| !url.is_confidential()),
                "--auth-url is plain HTTP to another machine: that network can read sessions, and sign anyone in",
            ),
            (
                advertises_wildcard,
                "--advertise-peer is a wildcard address, at which other machines can't reach this node: use its own address or name",
            ),
            (self.auth_url.is_none() && !self.auth_header.is_empty(), "--auth-header has no effect without --auth-url"),
            (
                self.user_templates_field().is_some() && !self.has_token_keys(),
                "--user-subscribe and --user-publish have no effect without a key for tokens: they don't apply to sessions",
            ),
            (
                !self.token_reject_claim.is_empty() && !self.has_token_keys(),
                "--token-reject-claim has no effect without a key for tokens",
            ),
        ];
        warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning)).collect()
    }
}

/// Explains a rule that is valid, but probably rejects none of the tokens for which it is meant.
fn likely_mistake(rule: &ClaimRule) -> Option<&'static str> {
    /// The beginnings of real claims' names that contain a colon.
    const NAMESPACES: [&str; 5] = ["http:", "https:", "urn:", "cognito:", "custom:"];

    let claim = rule.claim();
    let is_namespaced = NAMESPACES.iter().any(|namespace| claim.starts_with(namespace));
    // Auth0's user ids contain a vertical bar.
    let is_like_pattern =
        |value: &str| value.trim_end_matches('*').contains([' ', '*']) || (value.contains('|') && claim != "sub");
    match rule.value() {
        Some(value) if is_like_pattern(value) => {
            Some("is taken literally: the only wildcard is a `*` at the end, and commas separate rules")
        }
        None if claim.contains(':') && !is_namespaced => {
            Some("rejects only a claim with this whole name: to reject a value, write name=value")
        }
        Some(_) | None => None,
    }
}
