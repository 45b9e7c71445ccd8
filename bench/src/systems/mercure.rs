//! Mercure hubs: `repl`'s and the reference hub. Both get the same requests, in protocol version 0.x: public updates,
//! and anonymous subscribers.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};

use super::server::{Server, configure, free_address};
use super::{Cluster, Setup, StartedSystem};
use crate::wire::http::{self, Body};
use crate::wire::{Client, PublishEndpoint, SubscribeEndpoint, SubscribedWhen};

pub(super) const REQUIRED_FILES: &[&str] = &["mercure"];

pub(crate) const PATH: &str = "/.well-known/mercure";

/// The start of each topic's URL. The topic's number follows it.
const TOPIC_PREFIX: &str = "https%3A%2F%2Fexample.com%2Fbench%2F";

const SECRET: &str = "the-secret-of-a-hub-that-only-benchmarks-use";

/// `{"mercure":{"publish":["*"]}}`, signed with [`SECRET`] (HS256).
pub(crate) const TOKEN: &str =
    "eyJhbGciOiJIUzI1NiJ9.eyJtZXJjdXJlIjp7InB1Ymxpc2giOlsiKiJdfX0.ax8Hjyi2LdMHeVr7IGaahWo931qfvjIO5G6j3LaAQX0";

pub(super) async fn start_repl(setup: &Setup, dir: &Path, nodes: usize, flags: &[&str]) -> Result<StartedSystem> {
    let key = dir.join("key");
    fs::write(&key, SECRET).context("can't write the key of the hub")?;

    let hub =
        ["--mercure-publisher-key-file", &key.to_string_lossy(), "--mercure-anonymous", "--mercure-legacy-tokens"];
    // Without `--insecure`, a hub refuses the benchmark's requests for /cluster and /metrics.
    let cluster = Cluster::start(setup, dir, nodes, &[flags, &hub, &["--insecure"]].concat()).await?;
    let started = started(cluster.version().to_owned(), cluster.addresses());
    Ok(StartedSystem { cluster: Some(cluster), ..started })
}

pub(super) async fn start_reference(setup: &Setup, dir: &Path) -> Result<StartedSystem> {
    let address = free_address()?;
    let file = dir.join("Caddyfile");
    let values = [("listen", &*address.to_string()), ("secret", SECRET), ("dir", &dir.to_string_lossy())];
    configure(&file, include_str!("../../peers/mercure/Caddyfile"), &values)?;

    let mut command = setup.program("mercure")?;
    // Otherwise Caddy writes to the user's home directory.
    command.env("XDG_DATA_HOME", dir).env("XDG_CONFIG_HOME", dir);
    command.args(["run", "--config"]).arg(&file);
    let mut server = Server::start(command, &dir.join("log"))?;
    server.wait_for_port(address).await?;

    Ok(StartedSystem { servers: vec![server], ..started(reference_version(setup)?, vec![address]) })
}

/// The version of the hub's module, as opposed to Caddy's.
fn reference_version(setup: &Setup) -> Result<String> {
    let output = setup.program("mercure")?.arg("build-info").output().context("can't start mercure")?;
    let modules = String::from_utf8_lossy(&output.stdout);
    let version = modules.split_whitespace().skip_while(|word| *word != "github.com/dunglas/mercure").nth(1);
    Ok(version.unwrap_or("unknown").trim_start_matches('v').to_owned())
}

fn started(version: String, servers: Vec<SocketAddr>) -> StartedSystem {
    let body = Body::Mercure { topic_prefix: TOPIC_PREFIX, token: TOKEN };
    let publish_endpoint =
        http::PublishEndpoint { servers: servers.clone(), path: PATH.to_owned(), body, client: Client::default() };
    let path = format!("{PATH}?topic={TOPIC_PREFIX}0");
    StartedSystem {
        version,
        publish_endpoint: PublishEndpoint::Http(publish_endpoint),
        subscribe_endpoint: Some(SubscribeEndpoint::Sse {
            servers,
            path,
            subscribed_when: SubscribedWhen::HeadersReceived,
            client: Client::default(),
        }),
        cluster: None,
        servers: Vec::new(),
    }
}
