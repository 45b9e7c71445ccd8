//! Authentication and authorization.
//!
//! The sender of a request is identified by its [`credentials`]: a JWT, a stream ticket, or else an
//! application session (forward auth).
//!
//! Handlers get protected resources only through these extractors: [`Topic`] checks access to the topic in a path,
//! and streams and lists check with the [`Caller`]. A token is verified once per request. If the operator has
//! configured neither keys nor rights, everyone may do everything, and no token is read.
//!
//! Extractors run before the body is read, so the node buffers no body for a caller whom they reject.
//!
//! A browser sends its cookies whether or not a page needs them. So if they can't be used, the request is still served
//! if the anonymous rights cover all of it.
//!
//! Refusals reveal nothing about topics that the caller can't access: such a topic is "not found", whether it exists
//! or not. Likewise, a request that needs a token and has none gets 401 either way.
//!
//! A handler checks all permissions before any write that isn't idempotent, since a request that is denied on a cached
//! session may be routed again (`http::session`).

mod extractors;
mod token;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

pub(super) use self::extractors::{
    Admin, AnyPermission, AuthenticatedIdentity, CurrentData, Inspect, Manage, Publish, Subscribe, Topic, TopicManager,
    User,
};
use self::token::{TokenRejection, verify_token};
pub(super) use self::token::{check_revocation, recheck_credential};
use super::refusal::RefusalAttribution;
use super::request_kind::RequestKind;
use super::server::ConnectionAdmission;
use super::{App, ErrorCode, Problem, credentials, origin, query, session, ticket};
use crate::auth::{Action, Credential, Refused, TokenVerifier};
use crate::diagnosis::{Name, RefusalReason};
use crate::domain::{MemberData, Pattern, Selection, TokenKey, TopicName, UserId};
use crate::node::{PresenceTargets, PresenceUser, StreamAuth};

/// The identity and the rights of a request.
#[derive(Clone, Debug)]
pub(super) enum Caller {
    /// The node requires no tokens, or the request came through the admin socket.
    Unrestricted,
    /// No token was sent.
    Anonymous(Arc<Credential>),
    /// The request's cookies couldn't be verified or aren't allowed, so it has only anonymous rights. The `Problem`
    /// explains why, and is returned if those rights don't cover the whole request.
    UnusableCookies(Arc<Credential>, Arc<Problem>),
    /// A valid token, ticket or session was sent.
    Authenticated(Arc<Credential>),
}

impl FromRequestParts<Arc<App>> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let Some(verifier) = &app.options.auth else {
            RefusalAttribution::record_permissions(parts);
            return Ok(Self::Unrestricted);
        };
        if let Some(known) = parts.extensions.get::<Self>() {
            return Ok(known.clone());
        }
        if app.options.serves_only_hub {
            let detail = "This node has only the keys of a Mercure hub, and all other routes need a token of their own. \
                          Start the node with REPL_TOKEN_SECRET, and send a token that is signed with it (`repl token create`).";
            return Err(Problem::new(ErrorCode::Unauthenticated, detail));
        }

        let caller = Self::identify(app, verifier, parts)
            .await
            .map_err(|problem| to_reconnect_response_if_stream(problem, parts))?;
        if let Self::Authenticated(credential) = &caller
            && (credential.is_service || credential.is_publisher())
            && let Some(connection) = parts.extensions.get::<ConnectionAdmission>()
        {
            connection.exempt_backend_from_ip_limits(credential.is_service);
        }

        if caller.credential().is_some_and(|credential| !credential.rights.is_empty()) {
            RefusalAttribution::record_permissions(parts);
        }

        parts.extensions.insert(caller.clone());
        Ok(caller)
    }
}

impl Caller {
    async fn identify(app: &App, verifier: &TokenVerifier, parts: &Parts) -> Result<Self, Problem> {
        let mut rejections = Vec::new();
        if let Some(token) = credentials::bearer_token(&parts.headers)? {
            match verify_token(app, verifier, parts, token) {
                Ok(credential) => return Ok(Self::Authenticated(credential)),
                // A gateway may have added this token for another application, so a ticket or cookie may still identify
                // the caller.
                Err(error) if error.may_be_for_another_service() => rejections.push(error),
                Err(error) => return Err(error.reject(app)),
            }
        }

        if let Some(text) = credentials::ticket(parts) {
            return Box::pin(ticket::look_up_credential(app, verifier, parts, &text)).await.map(Self::Authenticated);
        }

        let has_token = !rejections.is_empty();
        match Self::identify_by_cookies(app, verifier, parts, rejections).await {
            Err(problem) if !has_token => {
                let problem = Arc::new(to_reconnect_response_if_stream(problem, parts));
                Ok(Self::UnusableCookies(verifier.anonymous(), problem))
            }
            caller => caller,
        }
    }

    /// Identifies the caller by a token in a cookie, or else by their session.
    async fn identify_by_cookies(
        app: &App,
        verifier: &TokenVerifier,
        parts: &Parts,
        mut rejections: Vec<TokenRejection>,
    ) -> Result<Self, Problem> {
        let cookies = credentials::cookie_tokens(&parts.headers);
        if !cookies.is_empty() {
            origin::check_cookie_origin(&app.options, parts)?;
        }

        // A request can carry several token cookies, set by other hosts of the site or by earlier visits. So each one
        // is verified, and the valid one that expires last is used, provided that all valid ones name the same user.
        // Tokens with a rejected claim must name that user too, or rejecting one would let the other user in.
        let mut valid = Vec::new();
        let mut rejected_users = Vec::new();
        for token in cookies {
            match verify_token(app, verifier, parts, token) {
                Ok(credential) => valid.push(credential),
                Err(error) => {
                    if error.is_for_rejected_claim() {
                        rejected_users.push(verifier.signed_subject(token));
                    }
                    rejections.push(error);
                }
            }
        }

        let Some(newest) = valid.iter().max_by_key(|credential| credential.expires_at) else {
            let may_use_session = !rejections.iter().any(|rejection| rejection.rules_out_session(verifier));
            if may_use_session && let Some(user) = session::user(app, parts).await? {
                check_revocation(app, parts, &user.identity).map_err(|revoked| revoked.reject(app))?;
                return Ok(Self::Authenticated(user));
            }
            // If a token failed only because its key is still being fetched, report that error, since a retry may
            // succeed. Otherwise, a rejected claim explains more than a foreign token does.
            let priority = |rejection: &TokenRejection| (rejection.is_temporary(), rejection.is_for_rejected_claim());
            return match rejections.into_iter().max_by_key(priority) {
                Some(error) => Err(error.reject(app)),
                None => Ok(Self::Anonymous(verifier.anonymous())),
            };
        };

        let mut users = valid.iter().map(|credential| &credential.identity.subject).chain(&rejected_users);
        if users.any(|user| *user != newest.identity.subject) {
            let detail = "The cookies hold tokens of different users. Delete all but one user's cookies.";
            return Err(Problem::invalid_token("ambiguous", detail));
        }
        RefusalAttribution::set(parts, newest.identity.subject.as_deref(), None);
        Ok(Self::Authenticated(Arc::clone(newest)))
    }

    /// Checks that the caller may perform `action` on the topic. Without an action, checks that they may inspect the
    /// topic.
    pub(super) fn check_topic_access(&self, action: Option<Action>, topic: &TopicName) -> Result<(), Problem> {
        let allows = |credential: &Credential| match action {
            Some(action) => credential.rights.allow(action, topic),
            None => self.visible_patterns().any(|pattern| pattern.matches(topic)),
        };
        match self {
            Self::Authenticated(known) if !allows(known) && !known.rights.may_see(topic) => {
                Err(explain_unusable_claim(Problem::topic_not_permitted(), known))
            }
            _ => self.require(allows, "This isn't allowed for this topic"),
        }
    }

    /// Records for the log and for diagnosis that the token lacks a permission for the topic. The response may not show
    /// this, since it hides an inaccessible topic as "not found".
    pub(super) fn record_topic_denial(&self, parts: &Parts, topic: TopicName) {
        if let Self::Authenticated(credential) = self {
            RefusalAttribution::set(parts, credential.identity.subject.as_deref(), self.topic_denial(topic));
        }
    }

    /// The true reason why an authenticated caller was refused a topic.
    pub(super) fn topic_denial(&self, topic: TopicName) -> Option<RefusalReason> {
        matches!(self, Self::Authenticated(_)).then_some(RefusalReason::Forbidden(Name::Topic(topic)))
    }

    /// Checks that the caller may create the topic. The result doesn't reveal whether the topic exists.
    pub(super) fn check_may_create_topic(&self, topic: &TopicName) -> Result<(), Problem> {
        let may_manage = |credential: &Credential| credential.rights.allow(Action::Manage, topic);
        self.require(may_manage, "Creating a topic of this name isn't allowed")
    }

    /// Checks that the caller may publish to at least one topic.
    pub(super) fn check_may_publish(&self) -> Result<(), Problem> {
        self.require(|credential| !credential.rights.publish.is_empty(), "Publishing isn't allowed")
    }

    /// Checks that the caller may have the joins and leaves of the `logged_topics` topics published to the topic `log`.
    pub(super) fn check_may_set_presence_log(&self, log: &TopicName, logged_topics: &Selection) -> Result<(), Problem> {
        // The `presenceLog` setting keeps publishing after the caller's token has expired, so ordinary users may not
        // set it.
        self.require(
            |_| matches!(self, Self::Authenticated(credential) if credential.is_operator_or_backend()),
            "`presenceLog` is for operators and backends (`admin` or `service`), and isn't allowed",
        )?;

        // Readers of an inbox (`inbox:USER`) expect each message to name its sender, so only admins may direct joins
        // and leaves there. Only the name is checked, because `--inboxes` may be turned on later.
        let may_name = |credential: &Credential| credential.rights.admin || !log.is_inbox();
        self.require(may_name, "An inbox as `presenceLog` needs the `admin` permission, and isn't allowed")?;

        let may_publish =
            |credential: &Credential| credential.rights.allow(Action::Publish, log) && !credential.is_guest_in(log);
        self.require(may_publish, "`presenceLog` needs the permission to publish to that topic, and isn't allowed")?;
        let is_implied = self.credential().is_some_and(|credential| credential.relies_on_inboxes(log));
        self.require(
            |_| !is_implied,
            "An inbox as `presenceLog` needs `publish` for it in the token, and isn't allowed",
        )?;

        // A caller who may read `log` must also be allowed to read the logged topics, since `log` reveals their
        // members.
        let learns_nothing = |Credential { rights, .. }: &Credential| {
            !rights.allow(Action::Subscribe, log)
                || rights
                    .readable(logged_topics.clone())
                    .is_ok_and(|readable| readable.patterns == logged_topics.patterns)
        };
        self.require(
            learns_nothing,
            "Logging the members of topics that you may not read, to one that you may, isn't allowed",
        )
    }

    /// Checks that the caller has the `manage` permission, which allows ending any topic.
    pub(super) fn check_may_end_topic(&self, topic: &TopicName) -> Result<(), Problem> {
        let may_manage = |credential: &Credential| credential.rights.allow(Action::Manage, topic);
        let denial = if self.is_backend_in(topic) {
            "`end` needs the `manage` permission for this topic, and isn't allowed"
        } else {
            "`end` needs the `manage` permission for this topic or a backend's token (`service`), and isn't allowed"
        };
        self.require(may_manage, denial)
    }

    /// See [`Credential::is_backend_in`]. Without authentication, every caller counts as a backend.
    pub(super) fn is_backend_in(&self, topic: &TopicName) -> bool {
        self.credential().is_none_or(|credential| credential.is_backend_in(topic))
    }

    /// Narrows `pattern` to the topics that the caller may list.
    pub(super) fn visible_patterns_within(&self, pattern: &Pattern) -> Result<BTreeSet<Pattern>, Problem> {
        let parts: BTreeSet<_> = self.visible_patterns().filter_map(|right| right.intersection(pattern)).collect();
        if self.credential().is_none() || parts.contains(pattern) {
            return Ok(BTreeSet::from([pattern.clone()]));
        }
        self.check_cookies_usable().map(|()| parts)
    }

    /// Fails if the caller's cookies couldn't be used. Call it when the result depends on who the caller is.
    fn check_cookies_usable(&self) -> Result<(), Problem> {
        if let Self::UnusableCookies(_, problem) = self { Err(Problem::clone(problem)) } else { Ok(()) }
    }

    fn visible_patterns(&self) -> impl Iterator<Item = &Pattern> {
        self.credential().into_iter().flat_map(Credential::visible)
    }

    /// Narrows the requested patterns to what the caller may read. Topics requested by name must all be readable.
    pub(super) fn narrow_to_readable(&self, selection: Selection) -> Result<Selection, Problem> {
        let Some(credential) = self.credential() else { return Ok(selection) };
        let patterns = selection.patterns.clone();
        let readable = credential.rights.readable(selection);
        if !readable.as_ref().is_ok_and(|readable| readable.patterns == patterns) {
            self.check_cookies_usable()?;
        }

        readable.map_err(|refused| match refused {
            Refused::Topic(topic) => {
                self.denial_problem("Reading this topic isn't allowed").with("topic", topic.as_str())
            }
            Refused::Pattern(pattern) => {
                self.denial_problem("Reading what this pattern matches isn't allowed").with("match", pattern.as_str())
            }
        })
    }

    /// Checks that the caller may subscribe to the presence of these topics and users.
    pub(super) fn check_may_see_presence(&self, presence_targets: &PresenceTargets) -> Result<(), Problem> {
        self.narrow_to_readable(Selection { topics: presence_targets.topics.clone(), ..Selection::default() })?;
        presence_targets.users.iter().try_for_each(|user| self.check_may_see_user(user))
    }

    /// Checks that the caller may see a user's presence. Users may always see their own.
    pub(super) fn check_may_see_user(&self, user: &UserId) -> Result<(), Problem> {
        let is_self = |credential: &Credential| credential.identity.subject.as_deref() == Some(user.as_str());
        let may_see = |credential: &Credential| credential.rights.may_see_user(user) || is_self(credential);
        self.require(may_see, "Seeing this user's presence isn't allowed")
    }

    pub(super) fn is_admin(&self) -> bool {
        self.credential().is_none_or(|credential| credential.rights.admin)
    }

    /// Checks the `lift` permission, which an [`Admin`] also needs in order to undo a token revocation.
    pub(super) fn check_may_lift_revocation(&self) -> Result<(), Problem> {
        let may_lift = |credential: &Credential| credential.may_lift;
        self.require(may_lift, "Lifting a revocation needs the `lift` permission beside `admin`, and isn't allowed")
    }

    /// The subscriber's identity for presence. `name` is `?as=`, which is only accepted where tokens aren't required.
    pub(super) fn presence_user(&self, name: Option<UserId>) -> Result<Option<PresenceUser>, Problem> {
        match self {
            Self::Unrestricted => Ok(name.map(|user| PresenceUser { user, data: None })),
            Self::Anonymous(_) | Self::UnusableCookies(..) | Self::Authenticated(_) if name.is_some() => {
                Err(query::invalid("as", "this node identifies users by their tokens; leave it out"))
            }
            Self::Anonymous(_) | Self::UnusableCookies(..) => Ok(None),
            Self::Authenticated(credential) => {
                let subject = credential.identity.subject.as_deref().map(UserId::parse).transpose()?;
                Ok(subject.map(|user| PresenceUser { user, data: credential.data.clone() }))
            }
        }
    }

    /// What a ticket inherits from the caller: their presence data, and the users whose presence they may see.
    pub(super) fn presence_rights(&self) -> (Option<MemberData>, Vec<Pattern>) {
        match self.credential() {
            None => (None, vec![Pattern::all()]),
            Some(credential) => (credential.data.clone(), credential.rights.presence.clone()),
        }
    }

    /// Identity and expiry of the credential that authorizes a stream. Returns `None` if the stream doesn't expire.
    pub(super) fn stream_auth(&self) -> Option<StreamAuth> {
        match self {
            Self::Unrestricted | Self::Anonymous(_) | Self::UnusableCookies(..) => None,
            Self::Authenticated(credential) => {
                let identity = credential.identity.clone();
                credential.expires_at.map(|expires_at| StreamAuth { identity, expires_at })
            }
        }
    }

    /// The caller's credential, or `None` if the caller is unrestricted.
    pub(super) fn credential(&self) -> Option<&Credential> {
        match self {
            Self::Unrestricted => None,
            Self::Anonymous(credential) | Self::UnusableCookies(credential, _) | Self::Authenticated(credential) => {
                Some(credential)
            }
        }
    }

    /// The key that verified the caller's token.
    pub(super) fn verification_key(&self) -> Option<TokenKey> {
        self.credential()?.key.clone()
    }

    fn require(&self, is_allowed: impl Fn(&Credential) -> bool, denial_text: &str) -> Result<(), Problem> {
        if self.credential().is_none_or(is_allowed) { Ok(()) } else { Err(self.denial_problem(denial_text)) }
    }

    fn denial_problem(&self, denial_text: &str) -> Problem {
        match self {
            Self::Unrestricted | Self::Anonymous(_) => Problem::new(
                ErrorCode::Unauthenticated,
                format!("{denial_text} without a token. Send one that allows it: `Authorization: Bearer …`."),
            ),
            Self::UnusableCookies(_, problem) => Problem::clone(problem),
            Self::Authenticated(credential) => {
                let detail = format!("{denial_text} with this token. Get one that allows it.");
                explain_unusable_claim(Problem::new(ErrorCode::Forbidden, detail), credential)
            }
        }
    }
}

/// Adds to a denial why the node's templates have given the holder less than they give other users, if they have.
fn explain_unusable_claim(problem: Problem, credential: &Credential) -> Problem {
    let Some(reason) = &credential.unusable_claim else { return problem };
    problem.with_sentence(&format!(
        "A template of `--user-subscribe` or `--user-publish` has given it no permission, because {reason}."
    ))
}

/// Turns a temporary authentication failure of a stream into a "reconnect later" response, because an `EventSource`
/// never retries after an error status.
fn to_reconnect_response_if_stream(problem: Problem, parts: &Parts) -> Problem {
    let kind = RequestKind::of(parts);
    if problem.error_code() == ErrorCode::NotReady && kind.is_stream() {
        problem.into_reconnect_response(kind)
    } else {
        problem
    }
}
