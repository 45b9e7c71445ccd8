//! Lets topics share their settings.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::domain::topic_settings::TopicSettings;

/// More than most clusters have policies. A miss only costs a topic its own copy.
const CACHED_MAX: usize = 32;

/// The settings that topics were last given, newest first. Not a part of the state.
#[derive(Debug, Default)]
pub(in crate::state) struct SettingsCache(VecDeque<Arc<TopicSettings>>);

impl SettingsCache {
    pub(in crate::state) fn share(&mut self, settings: TopicSettings) -> Arc<TopicSettings> {
        if let Some(shared) = self.0.iter().find(|shared| ***shared == settings) {
            return Arc::clone(shared);
        }
        let shared = Arc::new(settings);
        self.0.push_front(Arc::clone(&shared));
        self.0.truncate(CACHED_MAX);
        shared
    }
}
