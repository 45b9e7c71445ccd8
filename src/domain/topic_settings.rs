//! Topic settings, and the policies that give them to new topics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Pattern, TopicName};

/// The maximum number of policies. It is small, since each publish matches its topic against all policies.
pub(crate) const POLICIES_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicSettings {
    pub(crate) retention: Retention,
    /// Whether the users who read the topic are tracked.
    pub(crate) presence: bool,
    /// Another topic, which receives a message whenever a presence member joins or leaves this topic.
    pub(crate) presence_log: Option<TopicName>,
    pub(crate) expiry: Expiry,
    pub(crate) end: Ending,
    /// The node's default age when the topic was created, as long as no request or policy has set an age. The topic's age
    /// is then the longer of this and its expiry: users who set only an expiry expect messages to stay until then.
    pub(crate) default_age_seconds: Option<u64>,
}

/// New values for some of a topic's settings. `None` keeps the old one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SettingsChange {
    pub(crate) retention: RetentionChange,
    pub(crate) presence: Option<bool>,
    pub(crate) presence_log: Option<Option<TopicName>>,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) end: EndingChange,
}

impl SettingsChange {
    /// The settings after the change.
    pub(crate) fn applied_to(&self, settings: &TopicSettings) -> TopicSettings {
        let expiry = self.expiry.unwrap_or(settings.expiry);
        let default_age_seconds = settings.default_age_seconds.filter(|_| self.retention.max_age_seconds.is_none());

        let mut retention = self.retention.applied_to(settings.retention);
        // Users remove an expiry in order to keep a topic, so that must not shorten its age.
        if let (Some(default), Expiry::AfterSeconds(idle)) = (default_age_seconds, expiry) {
            retention.max_age_seconds = default.max(idle);
        }

        TopicSettings {
            retention,
            presence: self.presence.unwrap_or(settings.presence),
            presence_log: self.presence_log.as_ref().unwrap_or(&settings.presence_log).clone(),
            expiry,
            end: self.end.applied_to(settings.end),
            default_age_seconds,
        }
    }

    /// Whether a topic already has these values, regardless of where its age comes from.
    pub(crate) fn is_met_by(&self, settings: &TopicSettings) -> bool {
        TopicSettings { default_age_seconds: settings.default_age_seconds, ..self.applied_to(settings) } == *settings
    }

    /// Sets the age that a long expiry implies, unless this change has an age. Below data format 12, the state doesn't
    /// derive that age by itself.
    pub(crate) fn add_implied_max_age(&mut self, default: Retention) {
        if let Some(Expiry::AfterSeconds(idle)) = self.expiry
            && idle > default.max_age_seconds
        {
            self.retention.max_age_seconds.get_or_insert(idle);
        }
    }
}

/// A node's configured defaults for a new topic. They are sent inside the command, so that all nodes apply the same
/// values even if their configurations differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DefaultSettings {
    pub(crate) retention: Retention,
    pub(crate) presence: bool,
}

impl From<Retention> for DefaultSettings {
    fn from(retention: Retention) -> Self {
        Self { retention, ..Self::default() }
    }
}

impl From<DefaultSettings> for TopicSettings {
    fn from(DefaultSettings { retention, presence }: DefaultSettings) -> Self {
        Self { retention, presence, ..Self::default() }
    }
}

/// Default settings for new topics whose names match a pattern. `None` falls back to the configuration of the node that
/// handles the request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicPolicy {
    pub(crate) settings: SettingsChange,
    /// Whether a publish creates the topic.
    pub(crate) auto_create: Option<bool>,
}

impl TopicPolicy {
    /// Whether both policies give topics the same settings. An omitted setting equals its explicit default, unless that
    /// default depends on the node's configuration.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let effect = |Self { settings, auto_create }: &Self| {
            (*auto_create, settings.retention, settings.presence, settings.applied_to(&TopicSettings::default()))
        };
        effect(self) == effect(other)
    }
}

/// The policies that are declared in a node's configuration, by topic pattern.
pub(crate) type DeclaredPolicies = BTreeMap<Pattern, TopicPolicy>;

/// When an idle topic is deleted automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Expiry {
    #[default]
    Never,
    /// After this long without a publish, by the leader's clock.
    AfterSeconds(u64),
}

/// The permission that is required to end a topic with a final message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EndPermission {
    #[default]
    Publish,
    Manage,
}

/// Who may end a topic, and when it ends automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ending {
    pub(crate) permission: EndPermission,
    /// After this long without a publish, the state machine ends the topic. `None`: never.
    pub(crate) after_seconds: Option<u32>,
}

impl Ending {
    /// The maximum of `after_seconds`: one day.
    pub(crate) const AFTER_SECONDS_MAX: u32 = 86_400;
}

/// New values for parts of an [`Ending`]. `None` keeps the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndingChange {
    pub(crate) permission: Option<EndPermission>,
    pub(crate) after_seconds: Option<Option<u32>>,
}

impl EndingChange {
    pub(crate) fn applied_to(self, ending: Ending) -> Ending {
        Ending {
            permission: self.permission.unwrap_or(ending.permission),
            after_seconds: self.after_seconds.unwrap_or(ending.after_seconds),
        }
    }
}

/// How much of its history a topic retains. All limits apply. Eviction depends only on the Raft log's entries and their
/// timestamps, so it is the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retention {
    /// With 0, messages only reach connected subscribers.
    pub(crate) max_messages: u64,
    /// The maximum total size, as measured by [`crate::domain::Message::size_bytes`].
    pub(crate) max_bytes: u64,
    /// The maximum time since a message was published, by the leader's clock.
    pub(crate) max_age_seconds: u64,
}

impl Retention {
    /// Whether these limits allow publishing a message of this size. A topic that is configured to retain no messages
    /// accepts any size.
    pub(crate) fn can_hold(self, size_bytes: usize) -> bool {
        self.keeps_nothing() || size_bytes as u64 <= self.max_bytes
    }

    pub(crate) fn keeps_nothing(self) -> bool {
        [self.max_messages, self.max_bytes, self.max_age_seconds].contains(&0)
    }
}

impl Default for Retention {
    /// 1,000 messages, 16 MiB, one day.
    fn default() -> Self {
        Self { max_messages: 1_000, max_bytes: 16 * 1024 * 1024, max_age_seconds: 86_400 }
    }
}

/// New values for some of a topic's limits. `None` keeps the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetentionChange {
    pub(crate) max_messages: Option<u64>,
    pub(crate) max_bytes: Option<u64>,
    pub(crate) max_age_seconds: Option<u64>,
}

impl RetentionChange {
    /// The limits after the change.
    pub(crate) fn applied_to(self, retention: Retention) -> Retention {
        Retention {
            max_messages: self.max_messages.unwrap_or(retention.max_messages),
            max_bytes: self.max_bytes.unwrap_or(retention.max_bytes),
            max_age_seconds: self.max_age_seconds.unwrap_or(retention.max_age_seconds),
        }
    }
}
