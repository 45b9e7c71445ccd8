//! Centrifugo: published to through its HTTP API, and read through its unidirectional SSE transport.

use std::path::Path;

use anyhow::Result;

use super::server::{Server, configure, free_address};
use super::{Setup, StartedSystem};
use crate::wire::http::{self, Body};
use crate::wire::{PublishEndpoint, SubscribeEndpoint, SubscribedWhen};

pub(super) const REQUIRED_FILES: &[&str] = &["centrifugo"];

/// Connects with `{"subs":{"bench":{}}}`.
const SUBSCRIBE: &str = "/connection/uni_sse?cf_connect=%7B%22subs%22%3A%7B%22bench%22%3A%7B%7D%7D%7D";

pub(super) async fn start(setup: &Setup, dir: &Path) -> Result<StartedSystem> {
    let address = free_address()?;
    let file = dir.join("config.toml");
    configure(&file, include_str!("../../peers/centrifugo/config.toml"), &[("port", &address.port().to_string())])?;
    let mut command = setup.program("centrifugo")?;
    command.arg("--config").arg(&file);
    let mut server = Server::start(command, &dir.join("log"))?;
    server.wait_for_port(address).await?;
    let body = Body::Wrapped { before: r#"{"channel":"bench","data":"#, after: "}" };
    let publish = http::PublishEndpoint { servers: vec![address], path: "/api/publish".to_owned(), body };
    let subscribe = SubscribeEndpoint::Sse {
        servers: vec![address],
        path: SUBSCRIBE.to_owned(),
        subscribed_when: SubscribedWhen::FirstMessageReceived,
    };
    Ok(StartedSystem {
        version: setup.version("centrifugo", "version")?,
        publish_endpoint: PublishEndpoint::Http(publish),
        subscribe_endpoint: Some(subscribe),
        cluster: None,
        servers: vec![server],
    })
}
