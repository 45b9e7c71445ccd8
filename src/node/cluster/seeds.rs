//! Seeds: the configured addresses for discovering other nodes, before the Raft membership lists them.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::join_all;
use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::RData;
use tokio::time::timeout;

use crate::dns::{self, LOOKUP_TIMEOUT};

/// Maximum number of addresses used for one name. A cluster has a handful of nodes, whatever DNS says.
const ADDRESSES_MAX: usize = 64;

/// An address at which other nodes may be found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seed {
    /// `HOST:PORT`; if the host has several addresses, a node may be at each.
    Address(String),
    /// A name whose SRV records have the hosts and ports.
    Service(String),
}

impl Seed {
    /// Resolves this seed to the current addresses of its nodes.
    pub(super) async fn look_up(&self) -> Result<Vec<String>, NetError> {
        match self {
            Self::Address(address) => Ok(resolve_host(address).await),
            Self::Service(name) => resolve_srv_name(name).await,
        }
    }
}

/// Looks up the current peer addresses. Failures are skipped.
pub(in crate::node) async fn resolve(seeds: &[Seed]) -> BTreeSet<String> {
    join_all(seeds.iter().map(Seed::look_up)).await.into_iter().flatten().flatten().collect()
}

/// Resolves a name to its addresses. Returns the name itself if it has only one, since a certificate may be issued for
/// the name, or if the lookup fails, so that connecting reports the error.
async fn resolve_host(name: &str) -> Vec<String> {
    let found: Vec<_> = dns::look_up(name).addresses().await.into_iter().flatten().take(ADDRESSES_MAX).collect();
    targets(name, &found)
}

fn targets(name: &str, addresses: &[SocketAddr]) -> Vec<String> {
    let texts = addresses.iter().map(ToString::to_string);
    match addresses {
        [] | [_] => vec![name.to_owned()],
        // The certificate of a dual-stack machine may be issued for its name, or for its addresses.
        [one, other] if one.is_ipv4() != other.is_ipv4() => texts.chain([name.to_owned()]).collect(),
        _ => texts.collect(),
    }
}

/// Resolves an SRV name. The records' priorities are ignored, since every node is asked anyway.
async fn resolve_srv_name(name: &str) -> Result<Vec<String>, NetError> {
    let mut builder = TokioResolver::builder_tokio()?;
    // No caching: a missing record may appear in a moment.
    builder.options_mut().cache_size = 0;
    // By default, an answer that takes more than 5 s would be discarded.
    builder.options_mut().timeout = LOOKUP_TIMEOUT;
    timeout(LOOKUP_TIMEOUT, look_up(&builder.build()?, name)).await.unwrap_or(Err(NetError::Timeout))
}

async fn look_up(resolver: &TokioResolver, name: &str) -> Result<Vec<String>, NetError> {
    let found = resolver.srv_lookup(name).await?;
    let records = found.answers().iter().filter_map(|record| match &record.data {
        RData::SRV(srv) => Some(format!("{}:{}", srv.target.to_utf8().trim_end_matches('.'), srv.port)),
        _ => None,
    });
    Ok(records.take(ADDRESSES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hickory_resolver::config::{NameServerConfig, ResolverConfig};
    use hickory_resolver::net::runtime::TokioRuntimeProvider;
    use hickory_resolver::proto::op::Message;
    use hickory_resolver::proto::rr::rdata::SRV;
    use hickory_resolver::proto::rr::{Name, Record};
    use tokio::net::UdpSocket;

    use super::*;

    /// Starts a name server that has two records for every name. Returns its address.
    async fn name_server() -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = socket.local_addr().expect("an address");
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (length, caller) = socket.recv_from(&mut buffer).await.expect("it is open");
                let asked = Message::from_vec(&buffer[..length]).expect("a question");
                let mut answer = asked.clone().into_response();
                for (host, port) in [("node-1.example.", 7376), ("node-2.example.", 9000)] {
                    let target = Name::from_utf8(host).expect("a name");
                    let name = asked.queries[0].name().clone();
                    answer.add_answer(Record::from_rdata(name, 60, RData::SRV(SRV::new(0, 0, port, target))));
                }
                socket.send_to(&answer.to_vec().expect("small"), caller).await.expect("sent");
            }
        });
        address
    }

    #[tokio::test]
    async fn srv_records_give_hosts_and_ports() {
        let address = name_server().await;
        let mut server = NameServerConfig::udp(Ipv4Addr::LOCALHOST.into());
        server.connections[0].port = address.port();
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let resolver = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build();
        let found = look_up(&resolver.expect("a resolver"), "_repl._tcp.example").await.expect("an answer");
        assert_eq!(found, ["node-1.example:7376", "node-2.example:9000"]);
    }

    #[test]
    fn a_dual_stack_machine_is_tried_by_its_name_and_by_its_addresses() {
        for (addresses, expected) in [
            ("10.0.0.1:1", "node:1"),
            ("[fd00::1]:1 10.0.0.1:1", "[fd00::1]:1 10.0.0.1:1 node:1"),
            ("10.0.0.1:1 10.0.0.2:1", "10.0.0.1:1 10.0.0.2:1"),
        ] {
            let addresses = Vec::from_iter(addresses.split(' ').map(|text| text.parse().expect(text)));
            assert_eq!(targets("node:1", &addresses).join(" "), expected);
        }
    }

    #[tokio::test]
    async fn seed_resolution_leaves_ip_addresses_and_unresolvable_hostnames_unchanged() {
        let seeds = ["127.0.0.1:7376", "nowhere.invalid:7376"].map(|seed| Seed::Address(seed.to_owned()));
        let found = resolve(&seeds).await;
        assert_eq!(found.into_iter().collect::<Vec<_>>(), ["127.0.0.1:7376", "nowhere.invalid:7376"]);
    }
}
