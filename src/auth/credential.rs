//! What a verified token, ticket or session says about its holder.

use serde::{Deserialize, Serialize};

use super::Rights;
use crate::domain::{KeyScope, MemberData, Pattern, Timestamp, TokenIdentity, TokenKey, TopicName};

/// The sender of a request, and what they may do.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Credential {
    pub(crate) identity: TokenIdentity,
    /// When the token, ticket or session expires. `None` for anonymous clients.
    pub(crate) expires_at: Option<Timestamp>,
    pub(crate) rights: Rights,
    /// User data that others see in presence lists.
    pub(crate) data: Option<MemberData>,
    /// Whether the holder is a backend that is exempt from per-user limits.
    pub(crate) is_service: bool,
    /// Whether the holder may undo revocations. Doing so also requires the `admin` right.
    pub(crate) may_lift: bool,
    /// The key that verified the token. A ticket inherits the key of the token that created it.
    #[serde(skip)]
    pub(crate) key: Option<TokenKey>,
    /// The index in `rights.publish` of the pattern that `--inboxes` grants to every user. Unlike a publish
    /// right from the token, this pattern doesn't let the holder list or inspect the topics.
    pub(super) inbox_right_index: Option<usize>,
    /// Whether the rights come from the node's [templates](super::UserTemplates) instead of the token.
    pub(super) has_template_rights: bool,
    /// Why a template has yielded no pattern, if a claim has a value that no topic name can contain.
    #[serde(skip)]
    pub(crate) unusable_claim: Option<Box<str>>,
    /// Whether this is a verified token with `service` or `admin`. Guests, sessions and tickets never are.
    pub(super) is_backend: bool,
    /// How many patterns at the end of `rights.publish` the holder has only because guests have them.
    pub(super) guest_publish_count: usize,
}

impl Credential {
    /// A client without a token.
    pub(crate) fn anonymous(rights: Rights) -> Self {
        Self { rights, ..Self::default() }
    }

    /// The holder of a ticket, or anyone else who has only the given rights.
    pub(crate) fn new(
        identity: TokenIdentity,
        expires_at: Timestamp,
        rights: Rights,
        data: Option<MemberData>,
    ) -> Self {
        Self { identity, expires_at: Some(expires_at), rights, data, ..Self::default() }
    }

    /// Whether both credentials allow the same requests, as long as they are valid.
    pub(crate) fn has_same_permissions(&self, other: &Self) -> bool {
        self.rights == other.rights
            && self.identity.subject == other.identity.subject
            && self.is_service == other.is_service
            && self.may_lift == other.may_lift
            && self.inbox_right_index == other.inbox_right_index
    }

    pub(crate) fn signed_with(self, key: Option<TokenKey>) -> Self {
        Self { key, ..self }
    }

    /// Adds the patterns that the node's templates yield for the holder.
    pub(super) fn add_template_rights(&mut self, subscribe: Vec<Pattern>, publish: Vec<Pattern>) {
        self.rights.subscribe.extend(subscribe);
        self.rights.publish.extend(publish);
        self.has_template_rights = true;
    }

    /// Adds the rights of clients without a token, so that signing in takes none away. Call it last.
    pub(super) fn add_guest_rights(&mut self, guest: &Rights) {
        self.rights.subscribe.extend_from_slice(&guest.subscribe);
        self.rights.publish.extend_from_slice(&guest.publish);
        self.guest_publish_count = guest.publish.len();
    }

    /// An estimate of the memory that the holder's patterns take, which is most of a large credential.
    pub(super) fn patterns_bytes(&self) -> usize {
        // A pointer and a length, two reference counts, and the allocator's padding.
        const OVERHEAD_BYTES: usize = 48;

        let Rights { publish, subscribe, manage, presence, admin: _ } = &self.rights;
        let patterns = [publish, subscribe, manage, presence].into_iter().flatten();
        patterns.map(|pattern| OVERHEAD_BYTES + pattern.as_str().len()).sum()
    }

    /// The topics that the holder may list and inspect.
    pub(crate) fn visible(&self) -> impl Iterator<Item = &Pattern> {
        let (_, guest) = self.own_and_guest_publish_rights();
        self.explicit_publish_rights().chain(guest).chain(&self.rights.subscribe).chain(&self.rights.manage)
    }

    /// Whether the holder has a right to publish, other than those that the node grants to all users or to guests.
    pub(crate) fn is_publisher(&self) -> bool {
        !self.has_template_rights && self.explicit_publish_rights().next().is_some()
    }

    /// Whether the holder is an operator or a backend, rather than an end user.
    pub(crate) fn is_operator_or_backend(&self) -> bool {
        let rights = &self.rights;
        rights.admin || self.is_service || rights.manage.contains(&Pattern::all())
    }

    /// Whether the holder is an operator or a backend. As in [`Self::key_scope`], a publish right that begins with a
    /// wildcard also marks a backend.
    pub(crate) fn acts_for_all_users(&self) -> bool {
        self.is_operator_or_backend() || self.explicit_publish_rights().any(|right| right.literal_prefix().is_empty())
    }

    /// Whether the holder speaks as a backend in `topic`, and so may end it or name a message's sender.
    pub(crate) fn is_backend_in(&self, topic: &TopicName) -> bool {
        self.is_backend && !self.is_guest_in(topic)
    }

    /// Whether the holder may write to `topic` only because guests may.
    pub(crate) fn is_guest_in(&self, topic: &TopicName) -> bool {
        let (own, guest) = self.own_and_guest_publish_rights();
        let matches = |patterns: &[Pattern]| patterns.iter().any(|pattern| pattern.matches(topic));
        matches(guest) && !matches(own) && !matches(&self.rights.manage)
    }

    /// Whether the holder depends on the right that `--inboxes` grants, because no explicit publish right matches
    /// `topic`.
    pub(crate) fn relies_on_inboxes(&self, topic: &TopicName) -> bool {
        self.inbox_right_index.is_some() && !self.explicit_publish_rights().any(|pattern| pattern.matches(topic))
    }

    /// The scope of the holder's idempotency keys in an inbox. Each user has their own scope. A backend's workers share
    /// one regardless of their subjects, because one worker may retry what another has sent.
    pub(crate) fn key_scope(&self, inbox: &TopicName) -> KeyScope {
        self.subject_key_scope(inbox)
            .unwrap_or_else(|| KeyScope::of_rights(self.explicit_publish_rights().map(Pattern::as_str)))
    }

    /// The scope of the holder's idempotency keys in a topic that doesn't record senders. Only a user has one.
    pub(crate) fn user_key_scope(&self, topic: &TopicName) -> Option<KeyScope> {
        if self.is_backend { None } else { self.subject_key_scope(topic) }
    }

    fn subject_key_scope(&self, topic: &TopicName) -> Option<KeyScope> {
        let is_general = |right: &Pattern| right.matches(topic) && right.literal_prefix().is_empty();
        let is_backend = self.is_service || self.explicit_publish_rights().any(is_general);
        self.identity.subject.as_deref().filter(|_| !is_backend).map(KeyScope::of_subject)
    }

    fn explicit_publish_rights(&self) -> impl Iterator<Item = &Pattern> {
        let (own, _) = self.own_and_guest_publish_rights();
        own.iter().enumerate().filter(|(at, _)| Some(*at) != self.inbox_right_index).map(|(_, pattern)| pattern)
    }

    fn own_and_guest_publish_rights(&self) -> (&[Pattern], &[Pattern]) {
        self.rights.publish.split_at(self.rights.publish.len().saturating_sub(self.guest_publish_count))
    }
}
