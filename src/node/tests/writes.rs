//! Writes on a node that is stopping or full, and writes that a follower forwards while calls are lost.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::poll;
use tokio::net::TcpListener;
use tokio::time::{advance, pause, resume};

use super::*;
use crate::consensus::ProposeError;
use crate::consensus::call::Call;
use crate::consensus::wire::Append;
use crate::domain::{DefaultSettings, RevocationTarget, Timestamp};
use crate::node::wire::{NodeCall, Propose};
use crate::node::write::forward::Forwarder;
use crate::node::{NoRoom, OutboxPublishError, Seed};
use crate::rpc::{Channel, Connection};
use crate::state::{Command, EncodedCommand, OutboxRow};

/// The only voter of a cluster, and a permanent learner. The leader commits without the follower, and no election
/// replaces it. The nodes exchange no status reports, so they measure no distance between them.
struct Pair {
    leader: Node,
    follower: Node,
    link: Arc<Link>,
}

/// The network between the nodes of a [`Pair`].
#[derive(Default)]
struct Link {
    loses_appends: AtomicBool,
    loses_next_write: AtomicBool,
    has_forwarding_connection: AtomicBool,
}

impl Pair {
    async fn start() -> Self {
        let link = Arc::default();
        let leader = Self::start_node(None, &link).await;
        let follower = Self::start_node(Some(&leader), &link).await;
        Self { leader, follower, link }
    }

    async fn start_node(leader: Option<&Node>, link: &Arc<Link>) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let seeds = leader.iter().map(|leader| Seed::Address(leader.consensus().member().peer.clone())).collect();
        let node = starting_node(Supervisor::default(), |settings| {
            settings.member = ClusterNode::new(address.clone(), format!("http://{address}"), leader.is_some());
            settings.join = seeds;
        })
        .await;

        tokio::spawn(Arc::clone(link).accept_calls(listener, node.clone()));
        assert!(timeout(WAIT_TIMEOUT, node.wait_until_serving()).await.expect("the node is ready in time"));
        node
    }
}

impl Link {
    async fn accept_calls(self: Arc<Self>, listener: TcpListener, node: Node) {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(connection) = Connection::accept(node.endpoint(), stream, |_| None).await {
                tokio::spawn(Arc::clone(&self).deliver_calls(connection, node.clone()));
            }
        }
    }

    async fn deliver_calls(self: Arc<Self>, mut connection: Connection, node: Node) {
        let channel = connection.hello().channel;
        self.has_forwarding_connection.fetch_or(channel == Channel::Forward, Ordering::Relaxed);

        let mut appends = node.consensus().new_append_pipeline();
        while let Some(request) = connection.next_request().await {
            match request.kind {
                Append::KIND if self.loses_appends.load(Ordering::Relaxed) => {}
                Propose::KIND if self.loses_next_write.swap(false, Ordering::Relaxed) => {}
                Append::KIND if channel == Channel::Append => appends.push(request).await.expect("a valid append"),
                kind => {
                    if let Some(response) = respond(&node, kind, &request.payload).await {
                        let _ = request.replier.respond(response);
                    }
                }
            }
        }
    }
}

/// Passes the calls for joining, replication and writes to a node, as its peer port does.
async fn respond(node: &Node, kind: u8, payload: &Bytes) -> Option<Bytes> {
    let consensus = node.consensus();
    let Some(call) = NodeCall::decode(kind, payload) else { return consensus.handle_request(kind, payload).await };
    match call {
        NodeCall::Join(_, respond) => Some(respond(&consensus.join().await)),
        NodeCall::Announce(announce, respond) => Some(respond(&consensus.announce(announce).await)),
        NodeCall::ReadIndex(_, respond) => Some(respond(&consensus.read_index().await)),
        NodeCall::Propose(Propose { commands, traces, term }, respond) => {
            let commands = commands.into_iter().map(|bytes| EncodedCommand::parse(bytes).expect("a command"));
            Some(respond(&node.writer().commit_forwarded(commands.collect(), term, traces).await))
        }
        _ => None,
    }
}

fn publish_command() -> EncodedCommand {
    Command::Publish { topic: topic(), messages: vec![message("a")], create: Some(DefaultSettings::default()) }.encode()
}

/// Publishes outbox rows with these texts as the next batch. Returns how many rows the batch has.
async fn publish_outbox(node: &Node, texts: &[&str]) -> Result<usize, OutboxPublishError> {
    let rows = (1..).take(texts.len()).map(|id| OutboxRow { id, key: 0 }).collect();
    let messages = texts.iter().map(|text| (topic(), message(text))).collect();
    let items = node.batch_items(messages, deadline()).await.expect("the node leads");
    node.publish_outbox_rows(node.outbox_batch().number, rows, items, deadline()).await
}

#[tokio::test]
async fn a_stopping_node_refuses_new_writes_of_its_clients_and_of_other_nodes() {
    let node = node(|_| ()).await;
    node.finish_writes().await;

    let own = publish(&node, "a", deadline()).await;
    assert!(matches!(own, Err(WriteError::Stopping)), "{own:?}");
    let forwarded =
        node.writer().commit_forwarded(vec![publish_command()], node.consensus().leadership().term, Vec::new()).await;
    assert_eq!(forwarded, Err(ProposeError::Stopping));
    assert!(!node.knows_topic(&topic()));
}

#[tokio::test]
async fn an_outbox_batch_is_shortened_to_what_fits_and_refused_if_not_even_one_row_fits() {
    let node = node(|settings| settings.total_bytes_max = Some(15_000)).await;
    let text = "x".repeat(10_000);
    assert_eq!(publish_outbox(&node, &[&text, &text]).await.expect("one row fits"), 1);

    let refused = publish_outbox(&node, &[&text]).await;
    assert!(matches!(refused, Err(OutboxPublishError::NoRoom(NoRoom::Total(_)))), "{refused:?}");
}

#[tokio::test]
async fn an_outbox_without_new_rows_writes_no_batch() {
    let node = node(|_| ()).await;
    publish_outbox(&node, &["a"]).await.expect("published");
    let last = node.outbox_batch();

    assert_eq!(publish_outbox(&node, &[]).await.expect("there is nothing to do"), 0);
    assert_eq!(node.outbox_batch(), last);
}

#[tokio::test]
async fn a_follower_does_not_acknowledge_a_committed_write_that_its_clients_can_not_read_yet() {
    let Pair { leader, follower, link } = Pair::start().await;
    link.loses_appends.store(true, Ordering::Relaxed);
    let skip_to_deadline_once_committed = async {
        let mut progress = leader.consensus().progress();
        progress.wait_for(|_| leader.knows_topic(&topic())).await.expect("the leader runs");
        pause();
    };

    let (written, ()) = tokio::join!(publish(&follower, "a", deadline()), skip_to_deadline_once_committed);
    assert!(matches!(written, Err(WriteError::Unknown { .. })), "{written:?}");
    assert!(!follower.knows_topic(&topic()));
}

#[tokio::test]
async fn a_follower_that_applies_no_more_entries_still_repeats_a_lost_revocation() {
    let Pair { leader, follower, link } = Pair::start().await;
    link.loses_next_write.store(true, Ordering::Relaxed);
    follower.inner.drain.applying_stopped.cancel();

    let token = RevocationTarget::Token("stolen".to_owned());
    let revoke = Command::Revoke { target: token.clone(), until: Timestamp::now().plus(10 * WAIT_TIMEOUT) };
    follower.write(&revoke, deadline()).await.expect("acknowledged");
    assert!(!link.loses_next_write.load(Ordering::Relaxed) && leader.revocation(&token).is_some());
}

#[tokio::test]
async fn a_follower_forwards_no_write_to_a_leader_that_has_announced_its_stop() {
    let Pair { leader, follower, .. } = Pair::start().await;
    follower.handle_stop_notice(leader.consensus().node(), deadline()).await;

    let written = publish(&follower, "a", Instant::now() + Duration::from_millis(200)).await;
    assert!(matches!(written, Err(WriteError::NoLeader)), "{written:?}");
    assert!(!leader.knows_topic(&topic()));
}

#[tokio::test]
async fn a_write_that_times_out_while_its_batch_is_formed_is_reported_as_not_sent_and_has_no_effect() {
    let Pair { leader, follower, .. } = Pair::start().await;
    // The test polls the batching task itself, to let a write time out at one of its steps.
    let (forwarder, batching) = Forwarder::new(follower.consensus().clone());
    let mut batching = pin!(batching);

    pause();
    let time_limit = Duration::from_millis(1);
    let mut late = pin!(forwarder.propose(publish_command(), Instant::now() + time_limit));
    let mut patient = pin!(forwarder.propose(Command::Tick.encode(), deadline()));
    assert!(poll!(&mut late).is_pending() && poll!(&mut patient).is_pending());
    advance(5 * time_limit).await;
    resume();

    // The batch is formed after one yield. Its call begins only once the test lets other tasks run.
    assert!(poll!(&mut batching).is_pending() && poll!(&mut batching).is_pending());
    assert_eq!(late.await, Err(ProposeError::NotLeader));
    assert_eq!(patient.await, Err(ProposeError::NotLeader));
    assert!(!leader.knows_topic(&topic()));
}

/// A failure to connect proves that a write wasn't sent, whereas a write on an older connection to a leader that has
/// just died has an unknown outcome.
#[tokio::test]
async fn a_follower_near_the_leader_opens_no_connection_for_writes_before_its_first_write() {
    let Pair { follower, link, .. } = Pair::start().await;
    pause();
    let _ = timeout(Duration::from_secs(5), pending::<()>()).await;
    resume();
    assert!(!link.has_forwarding_connection.load(Ordering::Relaxed));

    publish(&follower, "a", deadline()).await.expect("published");
    assert!(link.has_forwarding_connection.load(Ordering::Relaxed));
}
