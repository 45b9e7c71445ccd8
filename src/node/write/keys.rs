//! Derives the idempotency keys that are stored from those that clients send.

use crate::domain::{Fingerprint, IdempotencyKey, KeyScope, NewMessage, TopicName};
use crate::node::Node;
use crate::state::UserKeys;

impl Node {
    /// Replaces the keys of messages with [derived](IdempotencyKey::derived) ones. Data of 0.1.0 has keys as they were
    /// sent, so a message that is already stored under the original key keeps it.
    pub(crate) fn derive_idempotency_keys(
        &self,
        topic: &TopicName,
        messages: &mut [NewMessage],
        scope: Option<&KeyScope>,
    ) {
        for (key, content) in messages.iter_mut().filter_map(|message| message.key.as_mut()) {
            let Some(derived) = key.derived(scope) else { continue };
            if self.is_stored(topic, &derived, *content) || !self.is_stored(topic, key, *content) {
                *key = derived;
            }
        }
    }

    /// Derives the keys of a user's messages to a topic that doesn't record senders. Unless the cluster
    /// [has only separate keys](Self::has_only_separate_user_keys), catch up with the leader first.
    pub(crate) fn derive_user_keys(&self, topic: &TopicName, messages: &mut [NewMessage], scope: &KeyScope) {
        let user_keys = self.user_keys();
        for (key, content) in messages.iter_mut().filter_map(|message| message.key.as_mut()) {
            let is_stored_in = |scope| self.is_stored(topic, key.derived(scope).as_ref().unwrap_or(key), *content);
            let is_shared = match user_keys {
                UserKeys::Shared => true,
                UserKeys::RecentlySeparated => is_stored_in(None) && !is_stored_in(Some(scope)),
                UserKeys::Separate => false,
            };
            if let Some(derived) = key.derived(if is_shared { None } else { Some(scope) }) {
                *key = derived;
            }
        }
    }

    /// Whether a user's first attempt, through another node, can't have got a shared key.
    pub(crate) fn has_only_separate_user_keys(&self) -> bool {
        self.user_keys() == UserKeys::Separate
    }

    fn user_keys(&self) -> UserKeys {
        self.inner.consensus.replica().read(|machine| machine.user_keys(self.inner.settings.dedup_window))
    }

    fn is_stored(&self, topic: &TopicName, key: &IdempotencyKey, content: Fingerprint) -> bool {
        self.inner.consensus.replica().read(|machine| machine.retains_idempotency_key(topic, key, content))
    }
}
