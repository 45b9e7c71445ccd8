//! The lines that a node prints once it is ready.

use std::io;

use super::output;
use crate::config::reachable;
use crate::server::StartupReport;

const TOKEN: &str = "\
Set a token in each terminal. This signs with REPL_TOKEN_SECRET, unless you add --secret-file or --key-file:

  TOKEN=$(repl token create --subscribe hello --publish hello --manage hello)

";

const QUICK_BUILD_NOTICE: &str =
    "This build is not fully optimised. For production and benchmarks, use `make run` or `cargo build --release`.\n\n";

/// Prints the banner. `repl dev` expects it in a single write.
pub(super) fn print(started: &StartupReport) {
    let mut text = banner(started);
    if cfg!(debug_assertions) {
        text.push_str(QUICK_BUILD_NOTICE);
    }
    output::write_best_effort(io::stdout(), text);
}

/// Shows the addresses of a node, and what to try next.
fn banner(started: &StartupReport) -> String {
    let StartupReport {
        version, cluster, node, url, peer, data_dir, serves_tls, asks_for_tokens: requires_auth, ..
    } = started;
    let data_dir = data_dir.display();
    let scheme = if *serves_tls { "https" } else { "http" };
    let local = format!("{scheme}://{}", reachable(started.listen));
    // The example commands run on this machine, which may be unable to reach the advertised URL, so they use the local
    // address. With TLS they must use the advertised URL, since the certificate is valid for no other host.
    let example_url = if *serves_tls { url } else { &local };

    let remote_hint = if started.listen.ip().is_unspecified() && *url == local {
        format!(
            " (from other machines: port {} at any address of this one; set --advertise to choose one)",
            started.listen.port()
        )
    } else {
        String::new()
    };
    let (auth, token, header) = if started.serves_only_hub {
        ("only the Mercure hub is served; set REPL_TOKEN_SECRET for the API and the console".to_owned(), "", "")
    } else if *requires_auth {
        (
            "token required, except where anonymous access is allowed (repl token --help)".to_owned(),
            TOKEN,
            " -H \"Authorization: Bearer $TOKEN\"",
        )
    } else {
        (format!("off: everyone who can reach {} can publish and read", started.listen), "", "")
    };

    let addresses = format!(
        "repl {version}, node {node} of cluster {cluster}

  clients  {url}{remote_hint}
  console  {url}/console
  manual   {url}/docs
  peers    {peer}
  data     {data_dir}
  auth     {auth}

"
    );
    if started.serves_only_hub {
        return addresses;
    }

    format!(
        "{addresses}{token}To try it, subscribe to a topic:

  curl -N{header} '{example_url}/sse?topic=hello'

In another terminal, create the topic and publish to it:

  curl{header} -H 'Content-Type: application/json' -d '{{\"name\": \"hello\"}}' {example_url}/topics
  curl{header} -H 'Content-Type: application/json' -d '{{\"value\": \"world\"}}' {example_url}/topics/hello

"
    )
}

#[cfg(test)]
#[path = "../../tests/it/support/golden.rs"]
mod golden;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::NodeId;

    #[test]
    fn the_banner_suggests_what_to_try_next() {
        let advertised = StartupReport {
            version: "1.2.3".to_owned(),
            pid: 4,
            cluster: "0192f0c1-7a5e-7cc0-9d8a-0b6a3c2d1e0f".to_owned(),
            node: NodeId::new(1),
            listen: "0.0.0.0:7375".parse().expect("an address"),
            url: "https://events.example".to_owned(),
            peer_listen: "10.0.0.5:7376".parse().expect("an address"),
            peer: "10.0.0.5:7376".to_owned(),
            data_dir: "/var/lib/repl".into(),
            serves_tls: false,
            asks_for_tokens: false,
            serves_only_hub: false,
        };
        golden::check("banner.txt", &banner(&advertised));
        let with_tokens = StartupReport { asks_for_tokens: true, ..advertised.clone() };
        golden::check("banner-tokens.txt", &banner(&with_tokens));
        let hub = banner(&StartupReport { serves_only_hub: true, ..with_tokens });
        assert!(hub.contains("set REPL_TOKEN_SECRET") && !hub.contains("curl"), "{hub}");
        let encrypted = StartupReport { serves_tls: true, ..advertised.clone() };
        golden::check("banner-tls.txt", &banner(&encrypted));
        // The URL is on loopback although the node listens on all interfaces, so other machines can't use it.
        let everywhere = StartupReport { url: "http://127.0.0.1:7375".to_owned(), ..advertised };
        golden::check("banner-everywhere.txt", &banner(&everywhere));
    }
}
