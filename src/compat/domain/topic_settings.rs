//! Topic settings and policies with the fields that they were released with.

use serde::{Deserialize, Serialize};

use crate::domain::{Expiry, Retention, RetentionChange, topic_settings};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSettings {
    pub retention: Retention,
    /// Whether the users who read the topic are tracked.
    pub presence: bool,
}

impl From<Retention> for TopicSettings {
    fn from(retention: Retention) -> Self {
        Self { retention, ..Self::default() }
    }
}

/// New values for some of a topic's settings. `None` keeps the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChange {
    pub retention: RetentionChange,
    pub presence: Option<bool>,
}

impl SettingsChange {
    /// The settings after the change.
    #[must_use]
    pub fn applied_to(self, settings: TopicSettings) -> TopicSettings {
        TopicSettings {
            retention: self.retention.applied_to(settings.retention),
            presence: self.presence.unwrap_or(settings.presence),
        }
    }
}

impl From<RetentionChange> for SettingsChange {
    fn from(retention: RetentionChange) -> Self {
        Self { retention, ..Self::default() }
    }
}

/// New settings and expiry for a topic. `None` keeps the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicChange {
    pub settings: SettingsChange,
    pub expiry: Option<Expiry>,
}

impl From<SettingsChange> for TopicChange {
    fn from(settings: SettingsChange) -> Self {
        Self { settings, expiry: None }
    }
}

/// Default settings for new topics whose names match a pattern. `None` falls back to the configuration of the node that
/// handles the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPolicy {
    /// The settings that override the node's defaults.
    pub settings: SettingsChange,
    /// Whether a publish creates the topic.
    pub auto_create: Option<bool>,
    /// When an idle topic is deleted.
    pub expiry: Expiry,
}

impl From<&topic_settings::TopicSettings> for TopicSettings {
    fn from(settings: &topic_settings::TopicSettings) -> Self {
        Self { retention: settings.retention, presence: settings.presence }
    }
}

impl From<TopicSettings> for topic_settings::DefaultSettings {
    fn from(TopicSettings { retention, presence }: TopicSettings) -> Self {
        Self { retention, presence }
    }
}

impl From<TopicChange> for topic_settings::SettingsChange {
    fn from(TopicChange { settings: SettingsChange { retention, presence }, expiry }: TopicChange) -> Self {
        Self { retention, presence, expiry, ..Self::default() }
    }
}

impl From<TopicPolicy> for topic_settings::TopicPolicy {
    fn from(TopicPolicy { settings, auto_create, expiry }: TopicPolicy) -> Self {
        Self { settings: TopicChange { settings, expiry: Some(expiry) }.into(), auto_create }
    }
}

impl From<&topic_settings::TopicPolicy> for TopicPolicy {
    fn from(topic_settings::TopicPolicy { settings, auto_create }: &topic_settings::TopicPolicy) -> Self {
        let topic_settings::SettingsChange { retention, presence, expiry, .. } = *settings;
        Self {
            settings: SettingsChange { retention, presence },
            auto_create: *auto_create,
            expiry: expiry.unwrap_or_default(),
        }
    }
}
