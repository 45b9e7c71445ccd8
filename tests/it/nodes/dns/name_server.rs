//! A name server that tests can slow down or silence, and the namespaces in which the system's resolver uses it.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, thread};

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::{RData, Record, RecordType};
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::time::sleep;

/// Set for a test that runs in its own namespaces.
const IN_NAMESPACES: &str = "REPL_TEST_IN_NAMESPACES";

/// Points the resolver at 127.0.0.1, and then runs the command in its arguments. With `timeout`, the resolver waits for
/// the slowest answer in these tests.
const SET_UP: &str = r#"
    ip link set lo up
    printf 'nameserver 127.0.0.1\noptions timeout:8 attempts:1\n' >"$0/resolv.conf"
    echo 'hosts: files dns' >"$0/nsswitch.conf"
    for file in resolv.conf nsswitch.conf; do mount --bind "$0/$file" "/etc/$file"; done
    exec "$@""#;

/// How the name server responds to queries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Behaviour {
    #[default]
    Healthy,
    Slow(Duration),
    Silent,
    /// Responds with SERVFAIL.
    Failing,
}

#[derive(Debug, Default)]
pub(super) struct NameServer {
    behaviour: Mutex<Behaviour>,
    records: Mutex<HashMap<String, Ipv4Addr>>,
}

impl NameServer {
    /// Runs `test` with a name server. To leave the machine's resolver alone, the calling test starts itself again in
    /// network and mount namespaces of its own.
    pub(super) async fn run(test: impl AsyncFnOnce(&Self)) {
        if env::var_os(IN_NAMESPACES).is_none() {
            return rerun_in_namespaces();
        }

        let socket = UdpSocket::bind("127.0.0.1:53").await.expect("the namespace is new");
        let server = Arc::new(Self::default());
        tokio::spawn(Arc::clone(&server).serve(Arc::new(socket)));
        Box::pin(test(&server)).await;
    }

    pub(super) fn set_behaviour(&self, behaviour: Behaviour) {
        *self.behaviour.lock() = behaviour;
    }

    pub(super) fn set_address(&self, name: &str, address: &str) {
        self.records.lock().insert(format!("{name}."), address.parse().expect("an IPv4 address"));
    }

    async fn serve(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let mut buffer = [0; 512];
        loop {
            let (length, caller) = socket.recv_from(&mut buffer).await.expect("the socket is open");
            let mut response = Message::from_vec(&buffer[..length]).expect("a query").into_response();
            response.metadata.recursion_available = true;

            let behaviour = *self.behaviour.lock();
            match behaviour {
                Behaviour::Healthy | Behaviour::Slow(_) => self.add_answer(&mut response),
                Behaviour::Failing => response.metadata.response_code = ResponseCode::ServFail,
                Behaviour::Silent => continue,
            }

            let socket = Arc::clone(&socket);
            tokio::spawn(async move {
                if let Behaviour::Slow(delay) = behaviour {
                    sleep(delay).await;
                }
                socket.send_to(&response.to_vec().expect("a small response"), caller).await.expect("sent");
            });
        }
    }

    fn add_answer(&self, response: &mut Message) {
        let query = response.queries[0].clone();
        match self.records.lock().get(&query.name().to_ascii()) {
            Some(&address) if query.query_type() == RecordType::A => {
                response.add_answer(Record::from_rdata(query.name().clone(), 0, RData::A(address.into())));
            }
            Some(_) => {}
            None => response.metadata.response_code = ResponseCode::NXDomain,
        }
    }
}

fn rerun_in_namespaces() {
    // The test harness names each test's thread after the test.
    let thread = thread::current();
    let test = thread.name().expect("the name of the test");
    let directory = tempfile::tempdir().expect("a temporary directory");

    let output = Command::new("unshare")
        .args(["--net", "--mount", "sh", "-ec", SET_UP])
        .args([directory.path(), &env::current_exe().expect("the test program")])
        .args(["--exact", test, "--include-ignored"])
        .env(IN_NAMESPACES, "1")
        .output()
        .expect("unshare runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("test result: ok. 1 passed"), "{text}");
}
