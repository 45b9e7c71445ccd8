//! Lets topics share their settings.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::domain::TopicSettings;

/// The cache size, which exceeds the number of policies in most clusters. After a miss, a topic merely gets its own
/// copy.
const CACHED_MAX: usize = 32;

/// The distinct settings that were most recently given to topics, newest first. The cache is not replicated.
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
