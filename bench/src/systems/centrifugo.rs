//! Centrifugo: published to through its HTTP API, and read through its unidirectional SSE transport.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use serde_json::{Map, Value, json};

use super::clients::write_identity;
use super::fleet::Fleet;
use super::server::{Server, configure, free_address};
use super::{Clients, Setup, StartedSystem};
use crate::wire::http::{self, Body};
use crate::wire::{Client, PublishEndpoint, SubscribeEndpoint, SubscribedWhen, TOKEN_SECRET};

pub(super) const REQUIRED_FILES: &[&str] = &["centrifugo"];

/// These intervals are the defaults of Centrifugo 6.
const PRESENCE_UPDATE_SECONDS: usize = 27;
const PRESENCE_TTL_SECONDS: usize = 60;
const POSITION_CHECK_SECONDS: usize = 40;

pub(super) async fn start(setup: &Setup, dir: &Path) -> Result<StartedSystem> {
    let address = free_address()?;
    let file = dir.join("config.toml");
    let Clients { transport, tokens, .. } = setup.clients;
    let [certificate, key] = write_identity(dir)?;
    let values = [
        ("port", &*address.port().to_string()),
        ("tls", &transport.has_tls().to_string()),
        ("certificate", &certificate),
        ("key", &key),
        ("anonymous", &(!tokens).to_string()),
        ("secret", TOKEN_SECRET),
    ];
    configure(&file, include_str!("../../peers/centrifugo/config.toml"), &values)?;

    let server = run(setup, &file, address).await?;
    let (publish_endpoint, subscribe_endpoint) = endpoints(setup.clients, address, "bench_", &json!({}));
    Ok(StartedSystem {
        version: setup.version("centrifugo", "version")?,
        publish_endpoint,
        subscribe_endpoint: Some(subscribe_endpoint),
        cluster: None,
        servers: vec![server],
    })
}

/// Starts a node of a [`Fleet`], with TLS and tokens.
pub(super) async fn start_with_redis(
    setup: &Setup,
    dir: &Path,
    number: usize,
    redis: SocketAddr,
    keep_alive_seconds: usize,
) -> Result<(Server, SocketAddr)> {
    let address = free_address()?;
    let file = dir.join(format!("{number}.toml"));
    let [certificate, key] = write_identity(dir)?;

    // For an idle stream, `repl` only sends heartbeats. If a run makes those less frequent, Centrifugo's periodic work
    // is slowed by the same factor, to keep the comparison fair.
    let slowed = |default: usize| format!("{}s", default.max(default * keep_alive_seconds / Fleet::KEEP_ALIVE_SECONDS));
    let values = [
        ("port", &*address.port().to_string()),
        ("certificate", &certificate),
        ("key", &key),
        ("secret", TOKEN_SECRET),
        ("redis", &redis.to_string()),
        ("keep_alive", &format!("{keep_alive_seconds}s")),
        ("presence_update", &slowed(PRESENCE_UPDATE_SECONDS)),
        ("presence_ttl", &slowed(PRESENCE_TTL_SECONDS)),
        ("position_check", &slowed(POSITION_CHECK_SECONDS)),
    ];

    configure(&file, include_str!("../../peers/centrifugo/crowd.toml"), &values)?;
    Ok((run(setup, &file, address).await?, address))
}

async fn run(setup: &Setup, file: &Path, address: SocketAddr) -> Result<Server> {
    let mut command = setup.program("centrifugo")?;
    command.arg("--config").arg(file);
    let mut server = Server::start(command, &file.with_extension("log"))?;
    server.wait_for_port(address).await?;
    Ok(server)
}

/// Returns the endpoints of a channel with history. Centrifugo's events have no id to resume from, so each stream asks
/// for everything after the channel's first message.
pub(super) fn history_endpoints(clients: Clients, address: SocketAddr) -> (PublishEndpoint, SubscribeEndpoint) {
    endpoints(clients, address, "missed:", &json!({ "recover": true, "offset": 1 }))
}

fn endpoints(
    clients: Clients,
    address: SocketAddr,
    channel_prefix: &'static str,
    subscription: &Value,
) -> (PublishEndpoint, SubscribeEndpoint) {
    let channels = clients.topics(channel_prefix, "shared_");
    let subscriptions: Map<_, _> = channels.iter().map(|channel| (channel.clone(), subscription.clone())).collect();

    let mut backend = Client::backend(clients.transport);
    let mut subscriber = Client::subscriber(clients.transport);
    let mut connect = json!({ "subs": subscriptions });
    if clients.tokens {
        backend = backend.with_headers(&format!("x-api-key: {TOKEN_SECRET}\r\n"));
        subscriber = subscriber.with_token(json!({ "channels": channels }));
        connect = json!({ "subs": subscriptions, "token": "{token}" });
    }

    let encoded = connect.to_string().replace('"', "%22").replace('{', "%7B").replace('}', "%7D");
    let encoded = encoded.replace("%7Buser%7D", "{user}").replace("%7Btoken%7D", "{token}");

    let publish = http::PublishEndpoint {
        servers: vec![address],
        path: "/api/publish".to_owned(),
        body: Body::Centrifugo { channel_prefix },
        client: backend,
    };
    let subscribe = SubscribeEndpoint::Sse {
        servers: vec![address],
        path: format!("/connection/uni_sse?cf_connect={encoded}"),
        subscribed_when: SubscribedWhen::FirstMessageReceived,
        client: subscriber,
    };
    (PublishEndpoint::Http(publish), subscribe)
}
