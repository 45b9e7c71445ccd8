//! What a verified token, ticket or session says about its holder.

use std::sync::Arc;

use super::Principal;
use crate::domain::{KeyScope, Pattern, TokenKey, TopicName};

/// A [`Principal`], and what that released type has no place for.
#[derive(Debug)]
pub(crate) struct Credential {
    pub(crate) principal: Arc<Principal>,
    /// A backend, to which the limits for one user don't apply.
    pub(crate) is_service: bool,
    /// Whether it was issued to a person, who may have no subject: a guest's session, or a token that lacks the claim for it.
    pub(super) is_personal: bool,
    /// Whether it may lift revocations, if it also has `admin`.
    pub(crate) may_lift: bool,
    /// The key that has verified the token. A ticket has that of the token that created it.
    pub(crate) key: Option<TokenKey>,
    /// The place in `principal.rights.publish` of the right that `--inboxes` gives every user. It allows nothing but publishing.
    pub(super) implied: Option<usize>,
}

impl From<Arc<Principal>> for Credential {
    fn from(principal: Arc<Principal>) -> Self {
        let is_personal = principal.bearer.subject.is_some();
        Self { principal, is_service: false, is_personal, may_lift: false, key: None, implied: None }
    }
}

impl Credential {
    /// Whether both allow the same requests, as long as they are valid.
    pub(crate) fn has_same_permissions(&self, other: &Self) -> bool {
        self.principal.rights == other.principal.rights
            && self.principal.bearer.subject == other.principal.bearer.subject
            && (self.is_service, self.may_lift, self.implied) == (other.is_service, other.may_lift, other.implied)
    }

    pub(crate) fn signed_with(self, key: Option<TokenKey>) -> Self {
        Self { key, ..self }
    }

    /// The topics that it may list and inspect.
    pub(crate) fn visible(&self) -> impl Iterator<Item = &Pattern> {
        self.publishes().chain(&self.principal.rights.subscribe).chain(&self.principal.rights.manage)
    }

    /// Whether it has a right of its own to publish.
    pub(crate) fn is_publisher(&self) -> bool {
        self.publishes().next().is_some()
    }

    /// Whether it is that of an operator or a backend, who set the system up, and not of a user, whose rights come and go.
    pub(crate) fn is_operator_or_backend(&self) -> bool {
        let rights = &self.principal.rights;
        rights.admin || self.is_service || !self.is_personal || rights.manage.contains(&Pattern::all())
    }

    /// Whether it is an operator's, or a backend's in any sense, including that of [`Self::key_scope`].
    pub(crate) fn acts_for_all_users(&self) -> bool {
        self.is_operator_or_backend() || self.publishes().any(|right| right.literal_prefix().is_empty())
    }

    /// Whether it may publish to this topic only because it is an inbox.
    pub(crate) fn relies_on_inboxes(&self, topic: &TopicName) -> bool {
        self.implied.is_some() && !self.publishes().any(|pattern| pattern.matches(topic))
    }

    /// The scope of its idempotency keys in an inbox. Each user has one. The workers of a backend share one, whatever their
    /// subjects: one of them may retry what another has sent.
    pub(crate) fn key_scope(&self, inbox: &TopicName) -> KeyScope {
        let is_general = |right: &Pattern| right.matches(inbox) && right.literal_prefix().is_empty();
        let is_backend = self.is_service || self.publishes().any(is_general);
        let subject = self.principal.bearer.subject.as_deref().filter(|_| !is_backend);
        subject.map_or_else(|| KeyScope::of_rights(self.publishes().map(Pattern::as_str)), KeyScope::of_subject)
    }

    fn publishes(&self) -> impl Iterator<Item = &Pattern> {
        let all = self.principal.rights.publish.iter().enumerate();
        all.filter(|(at, _)| Some(*at) != self.implied).map(|(_, pattern)| pattern)
    }
}
