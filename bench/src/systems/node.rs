//! Three architectures of a chat server: Node.js alone, which sends messages to its own subscribers; Node.js with Redis
//! Pub/Sub between processes; and Node.js that publishes to `repl`, which subscribers read directly.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;

use super::repl::Cluster;
use super::server::{Server, free_address};
use super::{Setup, StartedSystem, competitor_file, redis};

pub(super) const REQUIRED_FILES: &[&str] = &["node"];
pub(super) const REQUIRED_FILES_WITH_REDIS: &[&str] = &["node", "redis-server", "@redis/client"];

pub(super) async fn start(setup: &Setup, dir: &Path) -> Result<StartedSystem> {
    let (server, address) = run(setup, dir, "monolith.js", "").await?;
    started(setup, address, vec![server])
}

pub(super) async fn start_with_redis(setup: &Setup, dir: &Path) -> Result<StartedSystem> {
    let (redis, redis_address) = redis::run(setup, dir, include_str!("../../peers/redis/pubsub.conf")).await?;
    let (server, address) = run(setup, dir, "with-redis.js", &format!("redis://{redis_address}")).await?;
    started(setup, address, vec![server, redis])
}

pub(super) async fn start_with_repl(setup: &Setup, dir: &Path, cluster: Cluster) -> Result<StartedSystem> {
    let (subscribe_endpoint, repl) = (cluster.subscribe_endpoint("bench"), cluster.url_of("bench")?);
    let (server, address) = run(setup, dir, "with-repl.js", &repl).await?;
    let started = started(setup, address, vec![server])?;
    Ok(StartedSystem { subscribe_endpoint: Some(subscribe_endpoint), cluster: Some(cluster), ..started })
}

/// Starts one of the applications, with the URL that it forwards messages to.
async fn run(setup: &Setup, dir: &Path, application: &str, broker_url: &str) -> Result<(Server, SocketAddr)> {
    let address = free_address()?;
    let mut command = setup.program("node")?;
    command.arg(competitor_file("node").join(application)).arg(address.port().to_string()).arg(broker_url);
    let mut server = Server::start(command, &dir.join("node.log"))?;
    server.wait_for_port(address).await?;
    Ok((server, address))
}

fn started(setup: &Setup, address: SocketAddr, servers: Vec<Server>) -> Result<StartedSystem> {
    Ok(StartedSystem::sse(setup.version("node", "--version")?, address, ["/chat", "/chat/sse"], servers))
}
