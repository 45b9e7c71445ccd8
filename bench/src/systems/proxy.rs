//! nginx, HAProxy or Caddy in front of the nodes. The configuration comes from the manual, with other addresses.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::Setup;
use super::clients::{write, write_identity};
use super::server::{Server, free_address};
use crate::load::crowd::Route;
use crate::wire::SERVER_NAME;

/// The addresses of the nodes in the manual.
const EXAMPLE_NODES: [&str; 3] = ["127.0.0.1:7375", "127.0.0.1:7385", "127.0.0.1:7395"];

/// The page of the manual that adds TLS to the proxy's configuration, and the node addresses that it uses.
const PRODUCTION_GUIDE: &str = "production.md";
const PRODUCTION_NODES: [&str; 3] = ["10.0.0.1:7375", "10.0.0.2:7375", "10.0.0.3:7375"];

/// A stream takes two of nginx's connections. A user briefly has two streams when a node asks them to reconnect.
const NGINX_CONNECTIONS_PER_USER: usize = 4;
const NGINX_CONNECTIONS_FOR_BACKEND: usize = 4_096;

#[derive(Clone, Debug)]
pub(crate) struct Proxy {
    pub(crate) kind: ProxyKind,
    /// The Markdown page that has the configuration.
    pub(crate) manual: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProxyKind {
    Nginx,
    Haproxy,
    Caddy,
}

impl Proxy {
    pub(crate) const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reverse-proxy.md");

    /// How many users one nginx process serves with TLS. Each process has its own limit on open files.
    const USERS_PER_WORKER: usize = 4_000;

    /// Starts the proxy on loopback, and returns it with the route through it. It uses TLS on both sides if the nodes have TLS.
    pub(super) async fn start(
        &self,
        setup: &Setup,
        dir: &Path,
        nodes: &[SocketAddr],
        users: usize,
    ) -> Result<(Server, Route)> {
        let has_tls = setup.clients.transport.has_tls();
        let mut manual = read(&self.manual)?;
        let mut workers = 1;
        if has_tls {
            ensure!(self.kind == ProxyKind::Nginx, "only nginx is measured with TLS");
            let guide = read(&self.manual.with_file_name(PRODUCTION_GUIDE))?;
            manual = with_nginx_tls(manual, &guide, &write_identity(dir)?)?;
            workers = users.div_ceil(Self::USERS_PER_WORKER);
        }

        let address = free_address()?;
        let block = self.kind.configuration(&manual, address, nodes)?;
        let (arguments, text): (&[&str], _) = match self.kind {
            ProxyKind::Nginx => (&["-p", ".", "-e", "stderr", "-c"], nginx_file(&block, users, workers)),
            ProxyKind::Haproxy => (&["-db", "-f"], block),
            ProxyKind::Caddy => (&["run", "--adapter", "caddyfile", "--config"], format!("{{\nadmin off\n}}\n{block}")),
        };

        // A proxy with TLS is not pinned to the nodes' core, because its handshakes would starve them.
        let pinned_core = if has_tls { None } else { setup.pinned_core };
        let mut command = Setup { pinned_core, ..setup.clone() }.program(self.kind.name())?;
        command.args(arguments).arg(write(dir, "proxy.conf", &text)?).current_dir(dir);
        // Caddy would otherwise save its state in the user's home directory.
        command.env("XDG_CONFIG_HOME", dir).env("XDG_DATA_HOME", dir);

        let mut server = Server::start(command, &dir.join("proxy.log"))?;
        server.wait_for_port(address).await?;
        Ok((server, if has_tls { Route::TlsProxy(address) } else { Route::Proxy(address) }))
    }

    /// The name and version of the program.
    pub(super) fn describe(&self, setup: &Setup) -> Result<String> {
        let argument = if self.kind == ProxyKind::Caddy { "version" } else { "-v" };
        Ok(format!("{} {}", self.kind.name(), setup.version(self.kind.name(), argument)?))
    }
}

impl ProxyKind {
    pub(crate) const ALL: [Self; 3] = [Self::Nginx, Self::Haproxy, Self::Caddy];

    /// The name of the program.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Haproxy => "haproxy",
            Self::Caddy => "caddy",
        }
    }

    /// The manual's first code block for this proxy, changed to listen at `address` and to forward to `nodes`.
    fn configuration(self, manual: &str, address: SocketAddr, nodes: &[SocketAddr]) -> Result<String> {
        let (language, example, listener) = match self {
            Self::Nginx => ("nginx", "listen 8001", format!("listen {address}")),
            Self::Haproxy => ("haproxy", "bind :8002", format!("bind {address}")),
            Self::Caddy => ("caddyfile", ":8003 {", format!(":{} {{\nbind {}", address.port(), address.ip())),
        };

        let block = manual.split_once(&format!("```{language}\n")).and_then(|(_, rest)| rest.split_once("```"));
        let (block, _) = block.with_context(|| format!("the manual has no {language} block"))?;
        for expected in EXAMPLE_NODES.into_iter().chain([example]) {
            ensure!(block.contains(expected), "the manual's {language} block has no `{expected}`");
        }
        Ok(block.replace(example, &listener).split_inclusive('\n').map(|line| with_nodes(line, nodes)).collect())
    }
}

fn read(page: &Path) -> Result<String> {
    fs::read_to_string(page).with_context(|| format!("can't read {}", page.display()))
}

/// Applies the production guide's changes for nginx to the manual, but keeps the manual's addresses.
fn with_nginx_tls(mut manual: String, guide: &str, [certificate, key]: &[String; 2]) -> Result<String> {
    let mut diffs = guide.split("```diff\n").skip(1).filter_map(|rest| rest.split("```").next());
    let diff = diffs.find(|diff| diff.contains("proxy_pass")).context("the production guide has no diff for nginx")?;
    for hunk in diff.split("\n\n") {
        let lines = |sign: char| hunk.lines().filter_map(|line| line.strip_prefix(sign)).collect::<Vec<_>>().join("\n");
        manual = replace_first(&manual, &lines('-'), &lines('+'))?;
    }

    let local = [
        // Without `reuseport`, one worker would accept most connections.
        ("listen 443", "listen 8001 reuseport"),
        ("ssl_certificate /etc/ssl/events.pem", &format!("ssl_certificate {certificate}")),
        ("ssl_certificate_key /etc/ssl/events.pem", &format!("ssl_certificate_key {key}")),
        ("/etc/ssl/repl-ca.pem", certificate),
        ("proxy_ssl_name repl.internal", &format!("proxy_ssl_name {SERVER_NAME}")),
    ];
    for (example, replacement) in local.into_iter().chain(PRODUCTION_NODES.into_iter().zip(EXAMPLE_NODES)) {
        manual = replace_first(&manual, example, replacement)?;
    }
    Ok(manual)
}

fn replace_first(manual: &str, old: &str, new: &str) -> Result<String> {
    ensure!(!old.is_empty() && manual.contains(old), "the configuration of nginx has no `{old}`");
    Ok(manual.replacen(old, new, 1))
}

/// Replaces the manual's nodes in a line, which may list all of them, one or none.
fn with_nodes(line: &str, nodes: &[SocketAddr]) -> String {
    let nodes = nodes.iter().map(SocketAddr::to_string);
    let [first, ..] = EXAMPLE_NODES;
    match EXAMPLE_NODES.map(|example| line.contains(example)) {
        [false, false, false] => line.to_owned(),
        [true, true, true] => line.replace(&EXAMPLE_NODES.join(" "), &nodes.collect::<Vec<_>>().join(" ")),
        [true, ..] => {
            nodes.zip(1..).map(|(node, id)| line.replace(first, &node).replace("node1", &format!("node{id}"))).collect()
        }
        [false, ..] => String::new(),
    }
}

/// Builds a complete nginx configuration around the manual's, which shows only the contents of the `http` block.
fn nginx_file(block: &str, users: usize, workers: usize) -> String {
    let processes = if workers == 1 { "master_process off".to_owned() } else { format!("worker_processes {workers}") };
    let connections = NGINX_CONNECTIONS_PER_USER * users / workers + NGINX_CONNECTIONS_FOR_BACKEND;
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name};"));
    format!(
        "daemon off; {processes}; pid nginx.pid; events {{ worker_connections {connections}; }}\n\
         http {{ access_log off; ssl_protocols TLSv1.3; {}\n{block}}}\n",
        paths.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_configs_from_the_manual_get_the_real_node_addresses_instead_of_the_examples() {
        let manual = fs::read_to_string(Proxy::MANUAL).unwrap();
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let nodes: Vec<_> = (40_001..=40_008).map(address).collect();
        for kind in ProxyKind::ALL {
            let text = kind.configuration(&manual, address(40_000), &nodes).unwrap();
            assert!((40_000..=40_008).all(|port| text.contains(&format!(":{port}"))), "{text}");
            assert!(!EXAMPLE_NODES.iter().any(|example| text.contains(example)), "{text}");
        }
    }
}
