//! The findings about a node's certificates, its other files, and settings that differ between nodes.

use std::time::Duration;

use super::finding::format_rfc3339_seconds;
use super::{Finding, FindingCode};
use crate::domain::{NodeId, Timestamp};

/// The health check warns about a certificate that expires in fewer than this many days.
pub(crate) const CERTIFICATE_WARNING_DAYS: u64 = 7;

impl Finding {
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
}
