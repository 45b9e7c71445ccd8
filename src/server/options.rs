//! Translates the settings into the options of each server component.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::runtime::Handle;

use super::{ServerError, descriptors};
use crate::auth::TokenVerifier;
use crate::config::{AddedSettings, HeaderName, JoinTarget, Settings};
use crate::domain::Pattern;
use crate::http::{self, ForwardAuth, Limits, Metrics, Origin, Proxies, RateLimiter, StreamLimit};
use crate::node::{self, CheckpointOptions, ClusterNode, Connections, Seed, Timing, TopicDefaults};
use crate::rpc::Secret;
use crate::state::{DedupWindow, Quotas};
use crate::tls::MutualTls;
use crate::trace::Tracer;

pub(super) fn proxies(added: &AddedSettings) -> Proxies {
    Proxies::new(added.trusted_proxy.clone(), added.trusted_proxy_header.as_ref().map(HeaderName::as_str))
}

pub(super) fn connection_limits(settings: &Settings) -> Limits {
    Limits {
        connections_max: count(descriptors::connections(settings.max_connections)),
        connections_per_address_max: count(settings.max_connections_per_address),
        connection_rate_max: rate(settings.max_connection_rate),
        idle_timeout: settings.idle_timeout,
        ..Limits::default()
    }
}

pub(super) fn http_options(
    settings: &Settings,
    added: &AddedSettings,
    auth: Option<Arc<TokenVerifier>>,
    listen: SocketAddr,
) -> Result<http::Options, ServerError> {
    let origins = settings.cors_origin.iter().map(|origin| Origin::parse(origin.as_str()));
    let own = Origin::own(&settings.client_url(listen));
    let headers = settings.auth_header.iter().map(HeaderName::as_str);
    let forward_auth = settings.auth_url.as_ref().zip(auth.clone());
    let forward_auth = forward_auth
        .map(|(url, auth)| Arc::new(ForwardAuth::new(url.url().clone(), added.auth_site.clone(), headers, auth)));
    Ok(http::Options {
        loopback_only: listen.ip().to_canonical().is_loopback(),
        cors_origins: origins.chain(own.map(Ok)).collect::<Result<_, _>>()?,
        auth,
        forward_auth,
        // The caller adds the Mercure hub.
        hub: None,
        message_bytes_max: count(settings.message_bytes_max.bytes()),
        publish_rates: settings.max_publish_rate.map(|max| RateLimiter::for_publishes(rate(max))).unwrap_or_default(),
        // For creating topics and tickets.
        creation_rates: RateLimiter::for_creations(rate(settings.max_creation_rate)),
        // The limit on open streams per client.
        stream_places: StreamLimit::new(count(settings.max_streams_per_subject)),
        replay_bytes_max: settings.replay_bytes_max.bytes(),
        write_timeout: settings.publish_timeout,
    })
}

pub(super) fn node_settings(
    settings: &Settings,
    data_dir: PathBuf,
    member: ClusterNode,
    secret: Option<Secret>,
    tls: Option<MutualTls>,
    metrics: &Metrics,
    fan_out: Handle,
) -> node::Settings {
    let metrics = metrics.clone();
    node::Settings {
        data_dir,
        member,
        join: settings.join.iter().map(seed).collect(),
        expected: settings.bootstrap_expect.map(count),
        secret,
        tls,
        timing: Timing {
            heartbeat: settings.heartbeat,
            // The effective timeout is `election_max` plus a random time between these two. They are far apart, so that
            // two nodes rarely become candidates at the same time.
            election_min: settings.election_timeout * 3 / 5,
            election_max: settings.election_timeout * 8 / 5,
        },
        // For idempotency keys.
        key_window: DedupWindow {
            max_age_ms: u64::try_from(settings.key_max_age.as_millis()).unwrap_or(u64::MAX),
            max_keys: settings.key_max_count,
        },
        quotas: Quotas { topics: settings.max_topics, subject_tickets: settings.max_tickets_per_subject },
        checkpoint: CheckpointOptions {
            bytes: settings.checkpoint_bytes.bytes(),
            interval: settings.checkpoint_interval,
            ..CheckpointOptions::default()
        },
        new_topics: TopicDefaults {
            retention: settings.retention(),
            presence: settings.presence.clone(),
            auto_create: settings.auto_create,
            // Per-user topics, `inbox:USER`.
            inboxes: settings.inboxes,
        },
        presence_grace: settings.presence_grace,
        keep_alive: settings.keep_alive,
        // How long streams have to move to another node.
        move_window: settings.drain_window,
        connections: Connections::new(move || metrics.connections()),
        fan_out,
        tracer: Tracer::default(),
    }
}

/// The settings in which one node that differs goes unnoticed until it leads, or until a client finds it.
pub(super) fn shared_settings(added: &AddedSettings) -> BTreeMap<String, String> {
    let sorted = |patterns: &[Pattern]| format!("{:?}", patterns.iter().map(Pattern::as_str).collect::<BTreeSet<_>>());
    let settings = [
        ("--sender", sorted(&added.sender)),
        ("--webhook-match", sorted(&added.webhook_match)),
        ("--outbox-url-file", added.outbox_url_file.is_some().to_string()),
    ];
    settings.into_iter().map(|(flag, value)| (flag.to_owned(), value)).collect()
}

fn seed(target: &JoinTarget) -> Seed {
    match target {
        JoinTarget::Peer(peer) => Seed::Address(peer.with_port(Settings::PEER_PORT)),
        JoinTarget::Service(srv_name) => Seed::Service(srv_name.clone()),
    }
}

fn count(max: u64) -> usize {
    usize::try_from(max).unwrap_or(usize::MAX)
}

fn rate(max: u64) -> u32 {
    u32::try_from(max).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_of_the_library_are_those_of_the_settings() {
        let settings = Settings::default();
        let options = http_options(&settings, &AddedSettings::default(), None, settings.listen).expect("options");
        let http::Options { message_bytes_max, replay_bytes_max, write_timeout, .. } = http::Options::default();
        assert_eq!(options.message_bytes_max, message_bytes_max);
        assert_eq!((options.replay_bytes_max, options.write_timeout), (replay_bytes_max, write_timeout));

        let limits = Limits::default();
        assert_eq!(limits.connections_max, count(settings.max_connections));
        assert_eq!(limits.idle_timeout, settings.idle_timeout);
        assert_eq!(limits.connections_per_address_max, count(settings.max_connections_per_address));
        assert_eq!(limits.connection_rate_max, rate(settings.max_connection_rate));
    }
}
