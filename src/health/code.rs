//! The table of findings. A row has all that is fixed about a finding. The text and the advice depend on what a node has
//! observed, and are written beside the check's subject, such as in `storage`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Severity;

/// Makes [`FindingCode`] from rows: the name in Rust and in JSON, the severity, the section of the manual, and the text of
/// the event that ends the finding, if it has one.
macro_rules! findings {
    ($(
        $(#[$attribute:meta])*
        $code:ident: $name:tt, $severity:ident, $section:literal $(, resolved $resolution:literal)?;
    )*) => {
        /// The kind of a health warning. Later releases may add codes. `other` stands for an unknown code that a newer node has
        /// reported.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
        pub(crate) enum FindingCode {
            $(#[serde(rename = $name)] $(#[$attribute])* $code,)*
        }

        impl FindingCode {
            #[cfg(test)]
            pub(super) const ALL: &[Self] = &[$(Self::$code,)*];

            /// The name in JSON, also used in metrics and the log.
            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)*
                }
            }

            pub(super) fn severity(self) -> Severity {
                match self {
                    $(Self::$code => Severity::$severity,)*
                }
            }

            /// The anchor of the section in `docs/reference/operations.md` that explains the finding.
            pub(super) fn section(self) -> &'static str {
                match self {
                    $(Self::$code => $section,)*
                }
            }

            /// The text for when the problem is over. `{id}` stands for the node's id, and `{node}` for its id and URL.
            pub(super) fn resolution(self) -> Option<&'static str> {
                match self {
                    $($(Self::$code => Some($resolution),)?)*
                    _ => None,
                }
            }
        }
    };
}

// Findings of one severity are listed in the order of their rows.
findings! {
    NoQuorum: "no_quorum", Critical, "no-leader";
    NoLeader: "no_leader", Critical, "no-leader";
    TwoClusters: "two_clusters", Critical, "two-clusters-at-one-address";
    PublishesRefused: "publishes_refused", Critical, "low-disk-space",
        resolved "Publishes are accepted again";
    NodeDown: "node_down", Warning, "a-node-is-down",
        resolved "Node {node} is back";
    NodePartitioned: "node_cut_off", Warning, "no-leader",
        resolved "Node {id} is in contact with the leader again";
    PeerUnreachable: "peer_unreachable", Warning, "a-peer-address-is-unreachable",
        resolved "Node {id} can call the other nodes again";
    NameUnresolved: "name_unresolved", Warning, "a-host-name-is-unresolved",
        resolved "Node {id} no longer reports unresolved host names";
    DiskFull: "disk_full", Warning, "the-disk-is-full-or-fails",
        resolved "Node {id} has disk space again";
    DiskStalled: "disk_stalled", Warning, "the-disk-is-full-or-fails",
        resolved "The disk of node {id} works again";
    StoreDamaged: "store_damaged", Warning, "stored-messages-are-damaged",
        resolved "Node {id} can read all its messages again";
    DataDiffers: "data_differs", Warning, "nodes-have-different-data";
    StoreSetAside: "store_set_aside", Warning, "a-damaged-store-was-replaced",
        resolved "Node {id} no longer keeps damaged files";
    BackupStalled: "backup_stalled", Warning, "a-backup-stalls",
        resolved "Node {id} no longer waits for the reader of a backup";
    EraseOverdue: "erase_overdue", Warning, "data-erasure-is-overdue",
        resolved "Node {id} has erased what was overdue";
    DiskLow: "disk_low", Warning, "low-disk-space",
        resolved "Node {id} is no longer low on disk space";
    TotalLimit: "total_limit", Warning, "low-disk-space";
    MemoryLow: "memory_low", Warning, "running-out-of-memory",
        resolved "Node {id} has enough memory again";
    RolloutHeld: "rollout_held", Warning, "a-new-node-fails-its-readiness-check",
        resolved "Node {id} no longer holds back the rollout";
    NodeLagging: "node_lags", Warning, "replication-lag",
        resolved "Node {id} has caught up";
    CertificateExpired: "certificate_expired", Critical, "a-certificate-expires",
        resolved "Node {id} has a new certificate";
    CertificateExpiring: "certificate_expires", Warning, "a-certificate-expires",
        resolved "Node {id} has a new certificate";
    FileRejected: "file_rejected", Warning, "a-changed-file-was-rejected",
        resolved "Node {id} no longer rejects a file";
    ConnectionLimit: "connection_limit", Warning, "connection-limit-reached",
        resolved "Node {id} no longer refuses streams";
    StreamHeadroomLow: "stream_headroom_low", Warning, "connection-limit-reached";
    LimitReached: "limit_reached", Warning, "a-limit-is-exceeded-repeatedly",
        resolved "Node {id} no longer refuses clients at a limit";
    TopicLimit: "topic_limit", Warning, "topic-limit-reached";
    MemberLimit: "member_limit", Warning, "member-ticket-or-subscription-limit-reached";
    RoomFull: "room_full", Warning, "a-topic-has-too-many-presence-members";
    TicketLimit: "ticket_limit", Warning, "member-ticket-or-subscription-limit-reached";
    SubscriptionLimit: "subscription_limit", Warning, "member-ticket-or-subscription-limit-reached";
    RevocationLimit: "revocation_limit", Warning, "revocation-limit-reached";
    IssuerUnreachable: "issuer_unreachable", Warning, "the-token-issuer-or-the-auth-url-is-down",
        resolved "Node {id} reaches the token issuer again";
    AuthUnreachable: "auth_unreachable", Warning, "the-token-issuer-or-the-auth-url-is-down",
        resolved "Node {id} no longer has errors from the auth URL";
    AuthResponseInvalid: "auth_response_invalid", Warning, "the-auth-url-gives-an-invalid-response",
        resolved "Node {id} no longer has errors from the auth URL";
    OutboxFailing: "outbox_failing", Warning, "the-outbox-fails",
        resolved "Node {id} no longer has errors from the outbox";
    OutboxRowsRefused: "outbox_rows_refused", Warning, "outbox-rows-are-rejected",
        resolved "Node {id} no longer reports refused rows in the outbox";
    WebhookFailing: "webhook_failing", Warning, "the-webhook-fails",
        resolved "Node {id} no longer has errors or delays in the webhook";
    WebhookMessagesLost: "webhook_messages_lost", Warning, "the-webhook-has-lost-messages";
    PresenceLogLost: "presence_log_lost", Warning, "a-presence-log-is-missing";
    SettingsDiffer: "settings_differ", Warning, "nodes-have-different-settings";
    AccessSettingsDiffer: "access_settings_differ", Ok, "nodes-have-different-settings";
    FormatHeldBack: "format_held_back", Ok, "the-data-format-is-held-back";
    PoliciesNotSet: "policies_not_set", Warning, "configured-policies-are-not-applied";
    ClockSkew: "clock_skew", Warning, "clock-skew",
        resolved "The clock of node {id} is right again";
    RemovedNode: "removed_node", Warning, "a-removed-node-was-restarted";
    JoinAddressReused: "join_address_reused", Warning, "two-clusters-at-one-address";
    TaskRestarted: "task_restarted", Warning, "a-background-task-was-restarted";
    RequestFlood: "request_flood", Warning, "a-flood-of-requests-without-permission",
        resolved "Node {id} no longer refuses requests for lack of memory";
    #[serde(other)]
    Other: "other", Warning, "where-to-look-first";
}

impl FindingCode {
    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::NoQuorum | Self::NoLeader | Self::TwoClusters)
    }
}
