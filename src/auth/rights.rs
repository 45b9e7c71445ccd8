//! Rights: what a client may do, as patterns for topic names.

use serde::{Deserialize, Serialize};

use crate::domain::{Pattern, Selection, TopicName, UserId};

/// An action on a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Publish a message. With `--auto-create`, this may create the topic.
    Publish,
    /// Read streams and history.
    Subscribe,
    /// Create, change or delete the topic.
    Manage,
}

/// What a client may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rights {
    pub(crate) publish: Vec<Pattern>,
    pub(crate) subscribe: Vec<Pattern>,
    /// Topics to create, change and delete.
    pub(crate) manage: Vec<Pattern>,
    /// Patterns for users whose presence may be seen.
    pub(crate) presence: Vec<Pattern>,
    /// Allows inspecting the cluster and revoking access. Gives no right to any topic.
    pub(crate) admin: bool,
}

/// A requested topic or pattern that the client may not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    Topic(TopicName),
    /// None of the topics that this pattern can match may be read.
    Pattern(Pattern),
}

impl Rights {
    /// Whether an action is allowed on a topic, which may not exist.
    pub(crate) fn allow(&self, action: Action, topic: &TopicName) -> bool {
        self.patterns(action).iter().any(|pattern| pattern.matches(topic))
    }

    /// Whether any action is allowed on a topic. If not, the client must not learn whether it exists.
    pub(crate) fn may_see(&self, topic: &TopicName) -> bool {
        [Action::Publish, Action::Subscribe, Action::Manage].iter().any(|action| self.allow(*action, topic))
    }

    /// Whether the presence of a user may be seen.
    pub(crate) fn may_see_user(&self, user: &UserId) -> bool {
        self.presence.iter().any(|pattern| pattern.matches_user(user))
    }

    /// Whether nothing is allowed.
    pub(crate) fn is_empty(&self) -> bool {
        let Self { publish, subscribe, manage, presence, admin } = self;
        publish.is_empty() && subscribe.is_empty() && manage.is_empty() && presence.is_empty() && !admin
    }

    /// Restricts the patterns of a selection (a stream's topics and patterns) to what may be read.
    ///
    /// # Errors
    /// The client may not read one of the topics, or may read nothing that one of the patterns matches.
    pub(crate) fn readable(&self, selection: Selection) -> Result<Selection, Refused> {
        let Selection { topics, patterns } = selection;
        if let Some(topic) = topics.iter().find(|topic| !self.allow(Action::Subscribe, topic)) {
            return Err(Refused::Topic(topic.clone()));
        }

        let mut readable = Selection { topics, ..Selection::default() };
        for pattern in patterns {
            let mut parts: Vec<_> = self.subscribe.iter().filter_map(|right| pattern.intersection(right)).collect();
            if parts.is_empty() {
                return Err(Refused::Pattern(pattern));
            }
            // If one right covers the whole pattern, as is usual, the intersections with other rights are redundant.
            if parts.contains(&pattern) {
                parts = vec![pattern];
            }
            readable.patterns.extend(parts);
        }
        Ok(readable)
    }

    fn patterns(&self, action: Action) -> &[Pattern] {
        match action {
            Action::Publish => &self.publish,
            Action::Subscribe => &self.subscribe,
            Action::Manage => &self.manage,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patterns(texts: &[&str]) -> Vec<Pattern> {
        texts.iter().map(|text| Pattern::parse(text).expect(text)).collect()
    }

    fn name(text: &str) -> TopicName {
        TopicName::parse(text).expect(text)
    }

    fn selection(topics: &[&str], matching: &[&str]) -> Selection {
        Selection {
            topics: topics.iter().map(|topic| name(topic)).collect(),
            patterns: patterns(matching).into_iter().collect(),
        }
    }

    #[test]
    fn publish_subscribe_manage_and_admin_rights_do_not_imply_each_other() {
        let rights = Rights { publish: patterns(&["chat:*"]), subscribe: patterns(&["news:**"]), ..Rights::default() };
        assert!(rights.allow(Action::Publish, &name("chat:1")) && !rights.allow(Action::Subscribe, &name("chat:1")));
        assert!(rights.allow(Action::Subscribe, &name("news:a:b")) && !rights.allow(Action::Manage, &name("news:a:b")));
        assert!(rights.may_see(&name("chat:1")) && rights.may_see(&name("news:x")) && !rights.may_see(&name("chat")));
        let admin = Rights { admin: true, ..Rights::default() };
        assert!(!admin.may_see(&name("chat:1")) && !admin.is_empty() && Rights::default().is_empty());
    }

    #[test]
    fn requested_topics_and_patterns_are_restricted_to_the_subscribe_rights() {
        let rights = Rights { subscribe: patterns(&["news:*", "inbox:7", "*:all"]), ..Rights::default() };
        let asked = selection(&["inbox:7", "news:a"], &["news:*", "**", "inbox:*"]);
        let expected = selection(&["inbox:7", "news:a"], &["news:*", "inbox:7", "*:all", "inbox:all"]);
        assert_eq!(rights.readable(asked), Ok(expected));
        assert_eq!(rights.readable(selection(&["inbox:8"], &[])), Err(Refused::Topic(name("inbox:8"))));
        let nothing = selection(&[], &["a:b:c"]);
        assert_eq!(rights.readable(nothing), Err(Refused::Pattern(patterns(&["a:b:c"]).remove(0))));
    }
}
