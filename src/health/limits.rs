//! The findings about limits that a node or the cluster has reached, or nearly.

use super::finding::format_bytes;
use super::{Finding, FindingCode};
use crate::domain::{NodeId, TopicName};

impl Finding {
    pub(crate) fn memory_low(node: NodeId, used: u64, limit: u64) -> Self {
        let used = format_bytes(used);
        let limit = format_bytes(limit);
        let text = format!("Node {node} uses {used} of the {limit} of memory at which it is killed or throttled.");
        let advice = "Raise the limit of its container or service, keep fewer messages, or add a node for streams.";
        Self::new(FindingCode::MemoryLow, Some(node), text, advice)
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
        let what = "topics. New ones are refused to users from 90 % of the limit, and to backends at the limit";
        let advice = "Raise `--max-topics` on all nodes if they have the memory, or let idle topics expire.";
        Self::near_limit(FindingCode::TopicLimit, count, max, what, advice)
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
}
