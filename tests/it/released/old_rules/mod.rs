//! A log replays under the rules of the data format in which it was written. Under today's rules, some of these logs
//! would lose acknowledged messages, or give later messages other ids.
//!
//! Release 0.9.0 wrote each folder, and was then killed. The archives hold the data directories, and in some folders a
//! backup. `expected.json.gz` is [what 0.9.0 served](expected). These files never change, and later releases can't write
//! the old formats. Unless a test mentions a checkpoint, all data is in the log.
//!
//! A ticket lasts for a day at most, so the recordings with tickets were made with a clock that showed the year 2036.
//!
//! Below format 11, the limits on tickets and members can't be lowered. A log that reaches 200,000 members would be too
//! large and too slow, so `state::tests::places` covers their old rule.

mod expected;
mod progress;
mod recording;

use self::recording::Recording;

/// A publish recreates a topic that had ended and expired, which format 9 refuses. Then 3,501 topics expire in one
/// entry, and the last is created again. From format 10 on, it would still exist, and expire with its new message.
#[tokio::test]
async fn a_log_of_format_7_recreates_an_ended_topic_and_expires_all_due_topics_at_once() {
    Recording::open("format-7", &[]).check().await;
}

#[tokio::test]
async fn a_log_of_format_7_recreates_an_ended_topic_after_a_checkpoint_of_format_6() {
    Recording::open("format-7-after-a-checkpoint", &[]).check().await;
}

#[tokio::test]
async fn a_backup_of_format_7_is_fully_restored() {
    Recording::restore("format-7").await.check().await;
}

/// The presence log has a message for that. From format 10 on, the member stays.
#[tokio::test]
async fn in_a_log_of_format_9_a_member_leaves_when_the_topic_expires() {
    Recording::open("format-9", &[]).check().await;
}

/// Below format 9, each deletion after the 10,000th drops the oldest tombstone, which only `repl cluster verify` shows.
/// The first node has the result in its checkpoint. The others replay their logs, and the third lags behind.
#[tokio::test]
async fn nodes_that_replay_10_050_deletions_of_format_6_agree_with_a_checkpoint() {
    Recording::open_cluster("format-6-cluster", 3).check().await;
}

/// Format 11 would evict the oldest ticket of the user who has the most.
///
/// All but two of the 50,000 tickets were forwarded to 0.9.0 as by a follower, with consecutive ids, so that the log
/// compresses. The store is the empty one from before them, as after a crash before the first checkpoint.
#[tokio::test]
async fn in_a_log_of_format_6_a_ticket_beyond_the_limit_is_refused() {
    Recording::open("format-6-tickets", &[]).check().await;
}

/// The checkpoint has limits of 4 tickets and 3 members, which the node's settings no longer have.
#[tokio::test]
async fn a_log_of_format_11_evicts_tickets_and_members_at_the_limits_of_its_checkpoint() {
    Recording::open("format-11-limits", &[]).check().await;
}

#[tokio::test]
async fn revocations_and_idempotency_keys_in_a_checkpoint_and_in_the_log_still_hold() {
    Recording::open("format-11", &[]).check().await;
}

#[tokio::test]
async fn revocations_and_idempotency_keys_in_a_backup_still_hold() {
    Recording::restore("format-11").await.check().await;
}
