//! What the settings say about who may use the node.

use super::Config;
use super::settings::is_loopback;
use crate::domain::ClaimRule;

/// The reserved value of `--token-audience` and `--token-reject-claim`.
pub(crate) const NONE: &str = "none";

impl Config {
    /// Whether clients are authenticated. Beside a Mercure hub, the rest of the API requires tokens too, even if it
    /// has no token keys.
    pub(crate) fn requires_auth(&self) -> bool {
        self.has_keys() || self.has_anonymous_rights()
    }

    /// Whether the operator has configured who may use the API, and not just the Mercure hub.
    pub(crate) fn protects_api(&self) -> bool {
        self.has_token_keys() || self.auth_url.is_some() || self.has_anonymous_rights()
    }

    /// Whether the API requires credentials although the node can verify none, since it has only the keys of a hub.
    pub(crate) fn serves_only_hub(&self) -> bool {
        self.has_public_hub() && !self.protects_api()
    }

    /// Whether every client has full access, although the operator hasn't asked for that with `--insecure`.
    pub(crate) fn is_open_by_default(&self) -> bool {
        !self.requires_auth() && !self.insecure
    }

    /// The audiences that a token may name.
    pub(crate) fn audiences(&self) -> Vec<String> {
        self.token_audience.0.iter().filter(|audience| *audience != NONE).cloned().collect()
    }

    pub(crate) fn is_audience_optional(&self) -> bool {
        self.token_audience.0.iter().any(|audience| audience == NONE)
    }

    pub(crate) fn rejected_claims(&self) -> Vec<ClaimRule> {
        self.token_reject_claim.iter().filter(|rule| rule.to_string() != NONE).cloned().collect()
    }

    /// The field of a setting by which an identity provider's tokens count as users, if there is one.
    pub(super) fn identity_provider_field(&self) -> Option<&'static str> {
        if self.token_jwks_url.is_some() {
            return Some("token_jwks_url");
        }
        self.user_templates_field().filter(|_| self.has_token_keys())
    }

    /// The field of a setting that has templates for users, if there is one.
    pub(super) fn user_templates_field(&self) -> Option<&'static str> {
        let settings = [("user_subscribe", &self.user_subscribe), ("user_publish", &self.user_publish)];
        settings.into_iter().find(|(_, templates)| !templates.is_empty()).map(|(field, _)| field)
    }

    /// Whether a key is configured that verifies the API's tokens.
    pub(super) fn has_token_keys(&self) -> bool {
        !self.token_key_file.is_empty() || !self.token_secret_file.is_empty() || self.token_jwks_url.is_some()
    }

    /// Whether the API is protected by token keys, forward auth, or the keys of a hub.
    pub(super) fn has_keys(&self) -> bool {
        self.has_token_keys() || self.auth_url.is_some() || self.has_public_hub()
    }

    /// Whether the node has a Mercure hub that others may reach. A proxy can make any address public, so only a node
    /// for development on loopback has none.
    fn has_public_hub(&self) -> bool {
        let is_for_development = self.temporary && is_loopback(self.listen.ip());
        self.is_mercure_enabled() && !self.insecure && !is_for_development
    }

    /// Whether other machines can reach the client port, and the operator hasn't declared them trusted with
    /// `--insecure`.
    pub(super) fn is_exposed(&self) -> bool {
        !is_loopback(self.listen.ip()) && !self.insecure
    }

    fn has_anonymous_rights(&self) -> bool {
        !self.anonymous_subscribe.is_empty() || !self.anonymous_publish.is_empty()
    }
}
