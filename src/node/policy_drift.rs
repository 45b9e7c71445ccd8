//! A policy applies only to new topics. This module tells the operator who sets a policy how to update the existing
//! topics.

use std::ops::ControlFlow;

use tokio::task::yield_now;
use tracing::warn;

use super::NodeSettings;
use crate::consensus::Consensus;
use crate::domain::{EndPermission, Expiry, Pattern, SettingsChange, TopicName, TopicPolicy};
use crate::state::{Machine, Search};

/// Bounds the search for a topic that doesn't follow a policy, since it delays the response.
const SEARCH_STEPS_MAX: usize = 100;

/// Checks the existing topics against a policy that was just set. If a topic's settings differ, logs a warning and
/// returns its text. The search stops after [`SEARCH_STEPS_MAX`] steps, so it may miss such a topic.
pub(super) async fn warn_if_topics_differ(
    consensus: &Consensus,
    settings: &NodeSettings,
    pattern: &Pattern,
    policy: &TopicPolicy,
) -> Option<String> {
    // Declared policies are set one at a time, so the state may lack some of them.
    let stored = consensus.replica().read(Machine::policy_rows).into_iter().map(|row| row.pattern);
    let overrides = |other: &Pattern| other.intersection(pattern).is_some() && other.cmp_specificity(pattern).is_lt();
    let more_specific: Vec<Pattern> = stored.chain(settings.policies.keys().cloned()).filter(overrides).collect();

    let topic = first_differing_topic(consensus, pattern, &more_specific, &policy.settings).await?;
    let options = cli_options_for(&policy.settings);
    let advice = match more_specific.first() {
        None => format!("To update them, run `repl topic set --match {} {options}`.", shell_quoted(pattern.as_str())),
        Some(other) => format!(
            "To update that one, run `repl topic set {} {options}`. Don't use this pattern with --match, which would \
             also change the topics of the policy for `{}`.",
            shell_quoted(topic.as_str()),
            other.as_str()
        ),
    };
    let warning = format!("Existing topics, such as `{topic}`, keep their settings. {advice}");
    warn!(pattern = pattern.as_str(), "{warning}");
    Some(warning)
}

async fn first_differing_topic(
    consensus: &Consensus,
    pattern: &Pattern,
    more_specific: &[Pattern],
    change: &SettingsChange,
) -> Option<TopicName> {
    let mut search = Search::new([pattern.clone()]);
    let mut found = None;
    for _ in 0..SEARCH_STEPS_MAX {
        consensus.replica().read(|machine| {
            search.step(machine, |name| {
                let settings = machine.topic_info(name).map(|topic| topic.settings);
                let differs = settings.is_some_and(|settings| !change.is_met_by(&settings));
                if differs && !more_specific.iter().any(|other| other.matches(name)) {
                    found = Some(name.clone());
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(())
            })
        });

        if found.is_some() || search.is_done() {
            break;
        }
        yield_now().await;
    }
    found
}

/// The options of `repl topic set` that make this change.
fn cli_options_for(SettingsChange { retention, presence, presence_log, expiry, end }: &SettingsChange) -> String {
    let options = [
        retention.max_messages.map(|count| format!("--max-messages {count}")),
        retention.max_bytes.map(|bytes| format!("--max-bytes {bytes}B")),
        retention.max_age_seconds.map(|seconds| format!("--max-age {seconds}s")),
        presence.map(|is_on| format!("--presence {is_on}")),
        presence_log.as_ref().map(|log| match log {
            Some(log) => format!("--presence-log {}", shell_quoted(log.as_str())),
            None => "--no-presence-log".to_owned(),
        }),
        expiry.map(|expiry| match expiry {
            Expiry::AfterSeconds(seconds) => format!("--expire-after {seconds}s"),
            Expiry::Never => "--expire-after never".to_owned(),
        }),
        end.after_seconds.map(|after| match after {
            Some(seconds) => format!("--end-after {seconds}s"),
            None => "--end-after never".to_owned(),
        }),
        end.permission.map(|permission| match permission {
            EndPermission::Publish => "--end-permission publish".to_owned(),
            EndPermission::Manage => "--end-permission manage".to_owned(),
        }),
    ];
    options.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn shell_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
