//! Extractors with which a handler declares the permission that it requires.

use std::marker::PhantomData;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use super::{Caller, recheck_credential};
use crate::auth::{Action, Credential};
use crate::domain::{Timestamp, TokenIdentity, TopicName, UserId};
use crate::http::{App, ErrorCode, Problem, path};
use crate::node::WriteError;

/// Marker type for the permission that a handler requires on a topic.
pub(in crate::http) trait RequiredRight {
    /// The required action, or `None` if any permission on the topic is enough.
    const ACTION: Option<Action>;
}

macro_rules! required_rights {
    ($($name:ident: $action:expr;)*) => {
        $(#[derive(Debug)]
        pub(in crate::http) enum $name {}

        impl RequiredRight for $name {
            const ACTION: Option<Action> = $action;
        })*
    };
}

required_rights! {
    Inspect: None;
    Publish: Some(Action::Publish);
    Subscribe: Some(Action::Subscribe);
    Manage: Some(Action::Manage);
}

/// The `{topic}` of a path, after checking that the caller has the permission `R` on it.
#[derive(Debug)]
pub(in crate::http) struct Topic<R> {
    pub(in crate::http) name: TopicName,
    permission: PhantomData<R>,
}

impl<R: RequiredRight> FromRequestParts<Arc<App>> for Topic<R> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let name = path::parameter(parts, TopicName::parse, ErrorCode::InvalidTopicName).await?;
        let caller = Caller::from_request_parts(parts, app).await?;
        caller.check_topic_access(R::ACTION, &name).inspect_err(|_| caller.record_topic_denial(parts, name.clone()))?;
        Ok(Self { name, permission: PhantomData })
    }
}

/// The `{user}` of a path, after checking that the caller may see their presence.
#[derive(Debug)]
pub(in crate::http) struct User(pub(in crate::http) UserId);

impl FromRequestParts<Arc<App>> for User {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let user = path::parameter(parts, UserId::parse, ErrorCode::InvalidUser).await?;
        Caller::from_request_parts(parts, app).await?.check_may_see_user(&user)?;
        Ok(Self(user))
    }
}

/// The identity of a caller who is not anonymous, and when their credential expires.
#[derive(Debug)]
pub(in crate::http) struct AuthenticatedIdentity {
    pub(in crate::http) identity: TokenIdentity,
    pub(in crate::http) expires_at: Timestamp,
}

impl FromRequestParts<Arc<App>> for AuthenticatedIdentity {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        match Caller::from_request_parts(parts, app).await? {
            Caller::Unrestricted => Ok(Self { identity: TokenIdentity::default(), expires_at: Timestamp::MAX }),
            caller @ (Caller::Anonymous(_) | Caller::UnusableCookies(..)) => {
                Err(caller.denial_problem("This isn't allowed"))
            }
            Caller::Authenticated(credential) => {
                let Credential { identity, expires_at, .. } = &*credential;
                Ok(Self { identity: identity.clone(), expires_at: expires_at.unwrap_or(Timestamp::MAX) })
            }
        }
    }
}

/// A caller who may manage at least one topic. The handler still has to check each topic that it changes.
#[derive(Debug)]
pub(in crate::http) struct TopicManager;

impl FromRequestParts<Arc<App>> for TopicManager {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(parts, app).await?;
        caller.require(|credential| !credential.rights.manage.is_empty(), "Managing topics isn't allowed")?;
        Ok(Self)
    }
}

/// A caller with at least one permission.
#[derive(Debug)]
pub(in crate::http) struct AnyPermission {
    pub(in crate::http) is_admin: bool,
}

impl FromRequestParts<Arc<App>> for AnyPermission {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(parts, app).await?;
        caller.check_cookies_usable()?;
        caller.require(|credential| !credential.rights.is_empty(), "Seeing this isn't allowed")?;
        Ok(Self { is_admin: caller.is_admin() })
    }
}

/// Proof that this node has every write that was acknowledged before the request. Put it after the handler's other
/// extractors, so that a request that they reject doesn't wait.
#[derive(Debug)]
pub(in crate::http) struct CurrentData;

impl FromRequestParts<Arc<App>> for CurrentData {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        app.node.catch_up_for_read(app.write_deadline()).await.map_err(|error| {
            let code = if matches!(error, WriteError::Stopping) { ErrorCode::Stopping } else { ErrorCode::NoLeader };
            Problem::new(
                code,
                "This node can't confirm that its data is current. Retry, or use another node; see /cluster.",
            )
        })?;

        // The writes that the node has caught up with may include a revocation.
        recheck_credential(app, parts)?;
        Ok(Self)
    }
}

/// A caller with the `admin` permission.
#[derive(Debug)]
pub(in crate::http) struct Admin;

impl FromRequestParts<Arc<App>> for Admin {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let caller = Caller::from_request_parts(parts, app).await?;
        caller.require(|credential| credential.rights.admin, "This is for operators, and isn't allowed")?;
        Ok(Self)
    }
}
