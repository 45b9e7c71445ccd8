//! Topic policies: default settings for new topics.

use serde::{Deserialize, Serialize};

use super::{Expiry, SettingsChange};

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
