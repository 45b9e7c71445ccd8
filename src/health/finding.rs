//! Findings: the problems that a health check can detect, each with advice for the operator.

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::links::CHECK_PEER_ADDRESS;
use super::{DownReason, Observations, ObservedNode, Severity, StartPhase};
use crate::domain::{ClockOffset, Cursor, NodeId, Timestamp, TopicName};

/// The health check warns about a certificate that expires in fewer than this many days.
pub(crate) const CERTIFICATE_WARNING_DAYS: u64 = 7;

/// The kind of a health warning. Later releases may add codes. `other` stands for an unknown code that a newer node has
/// reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FindingCode {
    NoQuorum,
    NoLeader,
    TwoClusters,
    PublishesRefused,
    NodeDown,
    #[serde(rename = "node_cut_off")]
    NodePartitioned,
    PeerUnreachable,
    NameUnresolved,
    DiskFull,
    DiskStalled,
    StoreDamaged,
    StoreSetAside,
    BackupStalled,
    EraseOverdue,
    DiskLow,
    TotalLimit,
    MemoryLow,
    RolloutHeld,
    #[serde(rename = "node_lags")]
    NodeLagging,
    CertificateExpired,
    #[serde(rename = "certificate_expires")]
    CertificateExpiring,
    FileRejected,
    ConnectionLimit,
    StreamHeadroomLow,
    LimitReached,
    TopicLimit,
    MemberLimit,
    RoomFull,
    TicketLimit,
    SubscriptionLimit,
    RevocationLimit,
    IssuerUnreachable,
    AuthUnreachable,
    AuthResponseInvalid,
    OutboxFailing,
    OutboxHeld,
    OutboxRowsRefused,
    WebhookFailing,
    WebhookMessagesLost,
    PresenceLogLost,
    SettingsDiffer,
    AccessSettingsDiffer,
    PoliciesNotSet,
    ClockSkew,
    RemovedNode,
    JoinAddressReused,
    TaskRestarted,
    RequestFlood,
    #[serde(other)]
    Other,
}

impl FindingCode {
    /// The name in JSON, also used in metrics and the log.
    pub(crate) fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }

    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::NoQuorum | Self::NoLeader | Self::TwoClusters)
    }

    /// The anchor of the section in `docs/reference/operations.md` that explains the finding.
    fn section(self) -> &'static str {
        match self {
            Self::NoQuorum | Self::NoLeader | Self::NodePartitioned => "no-leader",
            Self::NodeDown => "a-node-is-down",
            Self::PeerUnreachable => "a-peer-address-is-unreachable",
            Self::NameUnresolved => "a-host-name-is-unresolved",
            Self::TwoClusters | Self::JoinAddressReused => "two-clusters-at-one-address",
            Self::DiskFull | Self::DiskStalled => "the-disk-is-full-or-fails",
            Self::PublishesRefused | Self::DiskLow | Self::TotalLimit => "low-disk-space",
            Self::StoreDamaged => "stored-messages-are-damaged",
            Self::StoreSetAside => "a-damaged-store-was-replaced",
            Self::BackupStalled => "a-backup-stalls",
            Self::EraseOverdue => "data-erasure-is-overdue",
            Self::MemoryLow => "running-out-of-memory",
            Self::RolloutHeld => "a-new-node-fails-its-readiness-check",
            Self::NodeLagging => "replication-lag",
            Self::CertificateExpired | Self::CertificateExpiring => "a-certificate-expires",
            Self::FileRejected => "a-changed-file-was-rejected",
            Self::ConnectionLimit | Self::StreamHeadroomLow => "connection-limit-reached",
            Self::LimitReached => "a-limit-is-exceeded-repeatedly",
            Self::TopicLimit => "topic-limit-reached",
            Self::MemberLimit | Self::TicketLimit | Self::SubscriptionLimit => {
                "member-ticket-or-subscription-limit-reached"
            }
            Self::RoomFull => "a-topic-has-too-many-presence-members",
            Self::RevocationLimit => "revocation-limit-reached",
            Self::IssuerUnreachable | Self::AuthUnreachable => "the-token-issuer-or-the-auth-url-is-down",
            Self::AuthResponseInvalid => "the-auth-url-gives-an-invalid-response",
            Self::OutboxFailing => "the-outbox-fails",
            Self::OutboxHeld => "the-outbox-waits-for-the-webhook",
            Self::OutboxRowsRefused => "outbox-rows-are-rejected",
            Self::WebhookFailing => "the-webhook-fails",
            Self::WebhookMessagesLost => "the-webhook-has-lost-messages",
            Self::PresenceLogLost => "a-presence-log-is-missing",
            Self::SettingsDiffer | Self::AccessSettingsDiffer => "nodes-have-different-settings",
            Self::PoliciesNotSet => "configured-policies-are-not-applied",
            Self::ClockSkew => "clock-skew",
            Self::RemovedNode => "a-removed-node-was-restarted",
            Self::TaskRestarted => "a-background-task-was-restarted",
            Self::RequestFlood => "a-flood-of-requests-without-permission",
            Self::Other => "where-to-look-first",
        }
    }
}

/// A problem detected by the health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Finding {
    pub(crate) code: FindingCode,
    pub(crate) status: Severity,
    /// The id of the node that the warning is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<u64>,
    /// Human-readable description.
    pub(crate) text: String,
    /// What to do.
    pub(crate) advice: String,
    /// The underlying error. Only for admins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    /// When the responding node noticed the problem, in milliseconds since 1970. Absent during the first second of the
    /// problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<u64>,
    /// The URL of the manual's section on this warning, relative to `/docs/`.
    pub(crate) help: String,
}

/// A finding's code and node id, which identify it across health checks even if its text changes.
pub(super) type Key = (FindingCode, Option<u64>);

impl Finding {
    pub(super) fn no_quorum(observations: &Observations, missing: &[&ObservedNode]) -> Self {
        let voters = observations.voters().count();
        let majority = observations.majority();
        let up = voters - missing.len();
        let text = format!("{up} of {voters} voters are up, but writes need {majority}.");

        let names = missing.iter().map(|node| format!("node {}", node.id)).collect::<Vec<_>>().join(" and ");
        let advice = if missing.iter().all(|node| matches!(node.down_reason, Some(DownReason::Unreachable(_)))) {
            format!(
                "Check the network: node {} is cut off from {names}, unless those machines are down.",
                observations.node
            )
        } else if missing.iter().all(|node| node.lacks_space()) {
            format!("Free disk space on {names}.")
        } else if missing.iter().all(|node| node.down_reason.is_none()) {
            format!("Check the disks of {names}.")
        } else {
            format!("Bring back {names}. If most voters are lost for good, see `repl recover --help`.")
        };
        Self::new(FindingCode::NoQuorum, None, text, &advice)
    }

    pub(super) fn no_leader(observations: &Observations) -> Self {
        let text = match observations.leader {
            Some(leader) => format!("Node {leader} is the leader, but no majority stores its writes."),
            None => format!("Node {} has no contact with a leader.", observations.node),
        };
        let advice =
            "If this lasts more than a few seconds, check the network between the nodes, and their disks and CPUs.";
        Self::new(FindingCode::NoLeader, None, text, advice)
    }

    pub(super) fn node_down(node: &ObservedNode, down_reason: &DownReason, writable: bool) -> Self {
        let replaced;
        let (state, advice, cause) = match down_reason {
            DownReason::Empty if writable => {
                ("has lost its data", "It joins again automatically, under a new id.", None)
            }
            DownReason::Empty => {
                ("has lost its data", "It can't join again without a majority of nodes that have theirs.", None)
            }
            DownReason::Replaced(by) => {
                replaced = format!("is gone, and node {by} runs at its address");
                (&*replaced, "That one takes its place once it has caught up, unless it is to stay a learner.", None)
            }
            DownReason::OtherCluster(cause) => (
                "is gone, and a second cluster runs at its address",
                "Unless that one replaces this cluster, start it empty with `--join`, not `--bootstrap`.",
                Some(cause),
            ),
            DownReason::OneWay(cause) => {
                ("is running, but can't be reached at its peer address", CHECK_PEER_ADDRESS, Some(cause))
            }
            DownReason::Down => ("is down", "Start it again.", None),
            DownReason::Starting(StartPhase::Loading) => ("is starting", "If this lasts, see its log.", None),
            DownReason::Starting(StartPhase::WaitingForSpace) => (
                "lacks the disk space to start",
                "Free space on its disk, or enlarge it. The node then continues by itself.",
                None,
            ),
            DownReason::Slow => ("is slow to respond", "If this lasts, check its CPU and its network.", None),
            DownReason::Failed(cause) => {
                ("has stopped after a storage error", "Repair or replace its disk, and start it again.", Some(cause))
            }
            DownReason::Diverged => (
                "has stopped because the leader contradicts its history",
                "Move its data directory aside, since it may hold the only copy of some messages. Then start it with `--join`.",
                None,
            ),
            DownReason::Rejected(cause) => {
                ("fails the handshake", "Compare the nodes' secrets, certificates and addresses.", Some(cause))
            }
            DownReason::Unreachable(cause) => {
                ("is unreachable", "Check its machine, and the network to its peer port.", cause.as_ref())
            }
        };

        // Suggest a removal only if the cluster can commit it, and the node is not known to be running.
        let is_running = matches!(down_reason, DownReason::Slow | DownReason::OneWay(_) | DownReason::Starting(_));
        let advice = if writable && !is_running {
            format!("{advice} If it is lost for good, run `repl cluster remove {}`.", node.id)
        } else {
            advice.to_owned()
        };

        let text = format!("Node {node} {state}.");
        Self { cause: cause.cloned(), ..Self::new(FindingCode::NodeDown, Some(node.id), text, &advice) }
    }

    pub(super) fn node_partitioned(node: &ObservedNode) -> Self {
        let text = format!("Node {node} is running, but is not replicating from the leader.");
        Self::new(FindingCode::NodePartitioned, Some(node.id), text, "Check the network between the two, and its disk.")
    }

    pub(super) fn node_awaits_leader(node: NodeId) -> Self {
        let text = format!("Node {node} has started, and has no link with the leader yet.");
        let advice = "After a start at a new address, wait for DNS caches to expire. If this lasts over a minute, check \
                      `--advertise-peer`, and the network between the two.";
        Self::new(FindingCode::NodePartitioned, Some(node), text, advice)
    }

    pub(crate) fn node_lagging(node: NodeId, messages: u64) -> Self {
        let text = format!("Node {node} is {messages} {} behind.", if messages == 1 { "message" } else { "messages" });
        let advice = "After a start it catches up automatically. Otherwise check its disk, CPU and network.";
        Self::new(FindingCode::NodeLagging, Some(node), text, advice)
    }

    pub(crate) fn memory_low(node: NodeId, used: u64, limit: u64) -> Self {
        let used = format_bytes(used);
        let limit = format_bytes(limit);
        let text = format!("Node {node} uses {used} of the {limit} of memory at which it is killed or throttled.");
        let advice = "Raise the limit of its container or service, keep fewer messages, or add a node for streams.";
        Self::new(FindingCode::MemoryLow, Some(node), text, advice)
    }

    pub(crate) fn rollout_held(node: NodeId, down: NodeId) -> Self {
        let text =
            format!("The new node {node} stays unready, so that no other node is stopped while node {down} is down.");
        let advice =
            format!("If it replaces that node, run `repl cluster remove {down}`. Otherwise bring that one back.");
        Self::new(FindingCode::RolloutHeld, Some(node), text, &advice)
    }

    pub(super) fn clock_skew(node: NodeId, offset: ClockOffset) -> Self {
        let text = format!("The clock of node {node} is {offset}.");
        Self::new(FindingCode::ClockSkew, Some(node), text, "Synchronize the clocks of all machines (NTP).")
    }

    /// Returns a finding if a certificate has expired or expires soon. `setting` is the flag that names its file.
    pub(crate) fn certificate(node: NodeId, setting: &str, expires: Timestamp, now: Timestamp) -> Option<Self> {
        let (code, verb) = match expires.since(now) {
            Duration::ZERO => (FindingCode::CertificateExpired, "expired"),
            left if left.as_secs() < CERTIFICATE_WARNING_DAYS * 86_400 => (FindingCode::CertificateExpiring, "expires"),
            _ => return None,
        };
        let text = format!("The certificate of node {node} ({setting}) {verb} at {}.", format_rfc3339_seconds(expires));
        Some(Self::new(code, Some(node), text, "Renew it: the node reloads the files without a restart."))
    }

    /// `consequence` says what the node does meanwhile. The files' paths go into the `cause`, which only admins can see.
    pub(crate) fn file_rejected(node: NodeId, consequence: &str, cause: String) -> Self {
        let text = format!("Node {node} has rejected a changed file. {consequence}, and a restart would fail.");
        let advice = "Correct the file. The node reads it again within seconds, and needs no restart.";
        Self { cause: Some(cause), ..Self::new(FindingCode::FileRejected, Some(node), text, advice) }
    }

    pub(crate) fn connection_limit(node: NodeId) -> Self {
        let text = format!("Node {node} is at its connection limit, and refuses new streams.");
        let advice = "Raise `--max-connections`, or add a node.";
        Self::new(FindingCode::ConnectionLimit, Some(node), text, advice)
    }

    /// `limits` holds the setting of each exceeded limit, and one client that was refused because of it.
    pub(crate) fn limit_reached(node: NodeId, limits: &[(&str, String)]) -> Self {
        let settings: Vec<_> = limits.iter().map(|(setting, _)| format!("`--{setting}`")).collect();
        let clients: Vec<_> =
            limits.iter().map(|(setting, client)| format!("--{setting} has refused {client}")).collect();
        let text = format!("Node {node} keeps refusing clients at {}.", settings.join(" and "));
        let advice = "If these are yours, raise the limit. A backend needs a token with `repl.service`, a proxy `--trusted-proxy`.";
        Self { cause: Some(clients.join("; ")), ..Self::new(FindingCode::LimitReached, Some(node), text, advice) }
    }

    pub(crate) fn request_flood(node: NodeId, client: &str) -> Self {
        let text =
            format!("Node {node} keeps refusing requests, because callers without permission hold too much memory.");
        let advice = "Block those callers in your firewall or your proxy. If they are your users, find out why their requests wait.";
        let cause = Some(format!("one of the refused callers is {client}"));
        Self { cause, ..Self::new(FindingCode::RequestFlood, Some(node), text, advice) }
    }

    pub(crate) fn topic_limit(count: u64, max: u64) -> Option<Self> {
        let advice = "Raise `--max-topics` on all nodes if they have the memory, or let idle topics expire.";
        Self::near_limit(FindingCode::TopicLimit, count, max, "topics. At the limit, new ones are refused", advice)
    }

    pub(crate) fn member_limit(count: u64, max: u64) -> Option<Self> {
        let what = "presence members. At the limit, users who are online may not be listed";
        let advice = "Raise `--max-members` on all nodes if they have the memory, or give fewer topics presence.";
        Self::near_limit(FindingCode::MemberLimit, count, max, what, advice)
    }

    /// Reports that a topic has the maximum number of presence members. The topic's name goes into the `cause`, which
    /// only admins can see.
    pub(crate) fn room_full(topic: &TopicName, max: usize) -> Self {
        let text = format!("A topic has the maximum of {max} presence members. Further readers appear offline.");
        let advice = "Spread its readers over several topics, or turn its presence off and use its occupancy.";
        let cause = Some(format!("the topic is {:?}", topic.as_str()));
        Self { cause, ..Self::new(FindingCode::RoomFull, None, text, advice) }
    }

    pub(crate) fn ticket_limit(count: u64, max: u64) -> Option<Self> {
        let what = "tickets. At the limit, new ones are refused, or replace older ones";
        let advice = "Raise `--max-tickets` on all nodes if they have the memory, or give tickets a shorter life.";
        Self::near_limit(FindingCode::TicketLimit, count, max, what, advice)
    }

    pub(crate) fn subscription_limit(count: u64, max: u64) -> Option<Self> {
        let what = "subscriptions of the Mercure hub. At the limit, not all are listed";
        let advice = "Raise `--mercure-max-subscriptions` on all nodes if they have the memory.";
        Self::near_limit(FindingCode::SubscriptionLimit, count, max, what, advice)
    }

    /// Returns a finding once `count` reaches 80 % of `max`.
    fn near_limit(code: FindingCode, count: u64, max: u64, what: &str, advice: &str) -> Option<Self> {
        if count < max - max / 5 {
            return None;
        }

        let text = format!("The cluster has {count} of at most {max} {what}.");
        Some(Self::new(code, None, text, advice))
    }

    /// Returns a finding once the number of revocations reaches half of `max`. It warns this early because lowering
    /// `--token-life-max` helps only slowly: existing revocations keep their expiry times.
    pub(crate) fn revocation_limit(count: u64, max: u64) -> Option<Self> {
        if count < max.div_ceil(2) {
            return None;
        }

        let text =
            format!("{count} of at most {max} revocations are in force. At the limit, nobody else can be revoked.");
        let advice = "Each revocation is kept for `--token-life-max` plus one minute. Lower that setting to \
            the lifetime of your tokens, or raise `--max-revocations`.";
        Some(Self::new(FindingCode::RevocationLimit, None, text, advice))
    }

    pub(crate) fn issuer_unreachable(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} can't fetch the keys of the token issuer, so tokens with new keys don't work.");
        let advice = "Check the issuer, and `--token-jwks-url`.";
        Self { cause: Some(cause), ..Self::new(FindingCode::IssuerUnreachable, Some(node), text, advice) }
    }

    pub(crate) fn auth_unreachable(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} gets no response, or an error, from the auth URL, so users can't sign in.");
        let advice = "Check your application, and `--auth-url`. This clears with the next sign-in, or after a minute.";
        Self { cause: Some(cause), ..Self::new(FindingCode::AuthUnreachable, Some(node), text, advice) }
    }

    pub(crate) fn auth_response_invalid(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} can't use a response of the auth URL, so some or all users can't sign in.");
        let advice = "Correct the response of your application. This clears a minute after the last such response.";
        Self { cause: Some(cause), ..Self::new(FindingCode::AuthResponseInvalid, Some(node), text, advice) }
    }

    pub(crate) fn outbox_failing(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} can't publish the rows of the outbox, so they wait.");
        let advice = "Check the database, and `--outbox-url-file` or `REPL_OUTBOX_URL`. The node keeps trying.";
        Self { cause: Some(cause), ..Self::new(FindingCode::OutboxFailing, Some(node), text, advice) }
    }

    /// The topic's name goes into the `cause`, which only admins can see.
    pub(crate) fn outbox_held(node: NodeId, waited: Duration, topic: &TopicName) -> Self {
        let text = format!("Rows of the outbox have waited {} s for the webhook, which lags behind.", waited.as_secs());
        let advice = "See `repl webhook status`. Make the receiver faster, or let the topic keep more messages.";
        let cause =
            Some(format!("a row of topic {:?} would evict what the webhook has yet to deliver", topic.as_str()));
        Self { cause, ..Self::new(FindingCode::OutboxHeld, Some(node), text, advice) }
    }

    pub(crate) fn outbox_rows_refused(node: NodeId, count: u64, cause: String) -> Self {
        let text = format!("The outbox has {count} refused {}.", if count == 1 { "row" } else { "rows" });
        let advice = "The column `refused` says why. Set it to null to try again, or delete the row.";
        Self { cause: Some(cause), ..Self::new(FindingCode::OutboxRowsRefused, Some(node), text, advice) }
    }

    /// `cause` is the error of the last delivery attempt, or `None` if the webhook is merely slow.
    pub(crate) fn webhook_failing(node: NodeId, lag: Duration, cause: Option<String>) -> Self {
        let state = if cause.is_some() { "fails" } else { "is slower than its topics" };
        let text = format!("The webhook {state}, and messages have been waiting for {} s.", lag.as_secs());
        let advice = "Check your application, and `--webhook-url`. Messages wait in their topics, and in the leader's queue until it is full.";
        Self { cause, ..Self::new(FindingCode::WebhookFailing, Some(node), text, advice) }
    }

    /// Reports a webhook delivery that fails even when it is sent alone: a message of `topic`, or a gap if `topic` is
    /// `None`. The id and the topic go into the `cause`, which only admins can see. The finding advises skipping the
    /// delivery only if the receiver accepts other messages.
    pub(crate) fn webhook_stuck(
        node: NodeId,
        lag: Duration,
        id: Cursor,
        topic: Option<&TopicName>,
        error: &str,
        receiver_accepts_other_messages: bool,
    ) -> Self {
        let what = match topic {
            Some(topic) => format!("message {id} of topic {:?}", topic.as_str()),
            None => format!("the gap at {id}"),
        };
        let failing = Self::webhook_failing(node, lag, Some(format!("{error}, for {what}")));
        let advice = "Check your application. If it can't use this one message, run `repl webhook skip ID`.";
        if receiver_accepts_other_messages { Self { advice: advice.to_owned(), ..failing } } else { failing }
    }

    pub(crate) fn webhook_messages_lost(node: NodeId, at: Timestamp, cause: String) -> Self {
        let at = format_rfc3339_seconds(at);
        let text = format!("Messages were gone before the webhook's receiver had acknowledged them, last at {at}.");
        let advice = "It gets a gap instead. Keep messages longer, or make it faster. This clears after an hour.";
        Self { cause: Some(cause), ..Self::new(FindingCode::WebhookMessagesLost, Some(node), text, advice) }
    }

    /// The name of the `log` topic goes into the `cause`, which only admins can see.
    pub(crate) fn presence_log_lost(log: &TopicName) -> Self {
        let text = "Joins and leaves are lost, because a `presenceLog` is missing or has ended.".to_owned();
        let advice = "Create that topic, or change the setting.";
        let cause = Some(format!("the log is {:?}", log.as_str()));
        Self { cause, ..Self::new(FindingCode::PresenceLogLost, None, text, advice) }
    }

    pub(crate) fn settings_differ(node: NodeId, other: NodeId, flag: &str) -> Self {
        let text = format!("Nodes {} and {} differ in `{flag}`.", node.min(other), node.max(other));
        Self::new(FindingCode::SettingsDiffer, None, text, "Start all nodes with the same.")
    }

    pub(crate) fn policies_differ(node: NodeId, others: &[NodeId]) -> Self {
        let others = others.iter().map(|other| format!("node {other}")).collect::<Vec<_>>().join(" and ");
        let text = format!("The policies that node {node} declares are not set: they differ from those of {others}.");
        let advice = "Start all nodes with the same `policies`.";
        Self::new(FindingCode::PoliciesNotSet, None, text, advice)
    }

    pub(crate) fn policy_refused(cause: String) -> Self {
        let text = "The cluster refuses a declared policy.".to_owned();
        let advice = "Delete policies or topics if there are too many, or upgrade all nodes. The leader keeps trying.";
        Self { cause: Some(cause), ..Self::new(FindingCode::PoliciesNotSet, None, text, advice) }
    }

    pub(crate) fn removed_node(node: NodeId, url: &str) -> Self {
        let text = format!("Node {node} ({url}) was removed from the cluster, and has tried to come back.");
        let advice = "Disable its service, or start it with an empty data directory and `--join`.";
        Self::new(FindingCode::RemovedNode, Some(node), text, advice)
    }

    pub(crate) fn task_restarted(node: NodeId, task: &str, cause: String) -> Self {
        let text = format!("The {task} of node {node} has crashed, and is restarted automatically.");
        let advice =
            "This is a bug in repl: report it with the node's log. The warning ends five minutes after the last crash.";
        Self { cause: Some(cause), ..Self::new(FindingCode::TaskRestarted, Some(node), text, advice) }
    }

    /// The message for when the problem is resolved, if it needs one.
    pub(super) fn resolution(&self, node: Option<&ObservedNode>) -> Option<String> {
        if self.code == FindingCode::PublishesRefused {
            return Some("Publishes are accepted again".to_owned());
        }

        let node = node?;
        let id = node.id;
        Some(match self.code {
            FindingCode::NodeDown => format!("Node {node} is back"),
            FindingCode::NodePartitioned => format!("Node {id} is in contact with the leader again"),
            FindingCode::PeerUnreachable => format!("Node {id} can call the other nodes again"),
            FindingCode::NameUnresolved => format!("Node {id} no longer reports unresolved host names"),
            FindingCode::DiskFull => format!("Node {id} has disk space again"),
            FindingCode::DiskStalled => format!("The disk of node {id} works again"),
            FindingCode::DiskLow => format!("Node {id} is no longer low on disk space"),
            FindingCode::StoreDamaged => format!("Node {id} can read all its messages again"),
            FindingCode::StoreSetAside => format!("Node {id} no longer keeps damaged files"),
            FindingCode::BackupStalled => format!("Node {id} no longer waits for the reader of a backup"),
            FindingCode::EraseOverdue => format!("Node {id} has erased what was overdue"),
            FindingCode::MemoryLow => format!("Node {id} has enough memory again"),
            FindingCode::RolloutHeld => format!("Node {id} no longer holds back the rollout"),
            FindingCode::NodeLagging => format!("Node {id} has caught up"),
            FindingCode::CertificateExpired | FindingCode::CertificateExpiring => {
                format!("Node {id} has a new certificate")
            }
            FindingCode::FileRejected => format!("Node {id} no longer rejects a file"),
            FindingCode::ConnectionLimit => format!("Node {id} no longer refuses streams"),
            FindingCode::StreamHeadroomLow => "The warning about room for streams has ended".to_owned(),
            FindingCode::LimitReached => format!("Node {id} no longer refuses clients at a limit"),
            FindingCode::RequestFlood => format!("Node {id} no longer refuses requests for lack of memory"),
            FindingCode::IssuerUnreachable => format!("Node {id} reaches the token issuer again"),
            FindingCode::AuthUnreachable | FindingCode::AuthResponseInvalid => {
                format!("Node {id} no longer has errors from the auth URL")
            }
            FindingCode::OutboxFailing => format!("Node {id} no longer has errors from the outbox"),
            FindingCode::OutboxHeld => format!("Node {id} no longer holds rows of the outbox for the webhook"),
            FindingCode::OutboxRowsRefused => format!("Node {id} no longer reports refused rows in the outbox"),
            FindingCode::WebhookFailing => format!("Node {id} no longer has errors or delays in the webhook"),
            FindingCode::ClockSkew => format!("The clock of node {id} is right again"),
            FindingCode::NoQuorum
            | FindingCode::NoLeader
            | FindingCode::TwoClusters
            | FindingCode::PublishesRefused
            | FindingCode::TotalLimit
            | FindingCode::TopicLimit
            | FindingCode::MemberLimit
            | FindingCode::RoomFull
            | FindingCode::TicketLimit
            | FindingCode::SubscriptionLimit
            | FindingCode::RevocationLimit
            | FindingCode::WebhookMessagesLost
            | FindingCode::PresenceLogLost
            | FindingCode::SettingsDiffer
            | FindingCode::AccessSettingsDiffer
            | FindingCode::PoliciesNotSet
            | FindingCode::RemovedNode
            | FindingCode::JoinAddressReused
            | FindingCode::TaskRestarted
            | FindingCode::Other => {
                return None;
            }
        })
    }

    /// Whether this is more than a notice. A notice has the status `ok`, and must trigger no alert.
    pub(crate) fn needs_attention(&self) -> bool {
        self.status != Severity::Ok
    }

    /// What is wrong and what to do, with the cause if there is one.
    pub(crate) fn line(&self) -> String {
        let cause = self.cause.as_ref().map(|cause| format!(" Cause: {cause}"));
        format!("{} {}{}", self.text, self.advice, cause.unwrap_or_default())
    }

    pub(super) fn key(&self) -> Key {
        (self.code, self.node)
    }

    pub(super) fn new(code: FindingCode, node: Option<NodeId>, text: String, advice: &str) -> Self {
        let is_critical =
            code.is_outage() || matches!(code, FindingCode::PublishesRefused | FindingCode::CertificateExpired);
        Self {
            code,
            status: if is_critical { Severity::Critical } else { Severity::Warning },
            node: node.map(NodeId::get),
            text,
            advice: advice.to_owned(),
            cause: None,
            since: None,
            help: format!("operations#{}", code.section()),
        }
    }
}

pub(super) fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// RFC 3339 without fractional seconds.
pub(super) fn format_rfc3339_seconds(time: Timestamp) -> String {
    jiff::Timestamp::from_second((time.as_millis() / 1_000).cast_signed()).unwrap_or_default().to_string()
}
