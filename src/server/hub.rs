//! Builds the Mercure hub from the settings.

use std::sync::Arc;

use super::keys::{Keys, KeysError};
use crate::auth::{HubPolicy, Rights, TokenRules, TokenVerifier};
use crate::config::{AudienceUrl, Config};
use crate::domain::{DefaultSettings, Retention};
use crate::http::Hub;
use crate::mercure::HubUrl;

/// A token verifier, and the sources of its keys.
type Verifier = (Arc<TokenVerifier>, Keys);

/// The Mercure hub, and the token verifiers of its publishers and subscribers. The caller must keep the verifiers' keys
/// up to date.
type Loaded = (Arc<Hub>, [Verifier; 2]);

/// Builds the hub and loads its keys, or returns `None` if the hub is disabled. An unreachable issuer is not an error,
/// since the key watcher retries.
pub(super) async fn load(config: &Config) -> Result<Option<Loaded>, KeysError> {
    if !config.is_mercure_enabled() {
        return Ok(None);
    }

    let verifier = async |mut keys: Keys| -> Result<Verifier, KeysError> {
        keys.refresh().await;
        let token_rules = TokenRules { life_max: config.token_life_max, ..TokenRules::default() };
        Ok((Arc::new(keys.verifier(token_rules, Rights::default())?), keys))
    };
    let [publishers, subscribers] = keys(config)?;
    let (publishers, subscribers) = tokio::try_join!(verifier(publishers), verifier(subscribers))?;

    let urls = config.mercure_audience.iter().flat_map(AudienceUrl::all).filter_map(HubUrl::parse).collect();
    let retention = Retention {
        max_messages: config.mercure_history,
        max_bytes: config.mercure_history_bytes.bytes(),
        max_age_seconds: config.mercure_history_age.as_secs(),
    };
    let hub = Hub {
        publishers: Arc::clone(&publishers.0),
        subscribers: Arc::clone(&subscribers.0),
        policy: HubPolicy { issuers: config.mercure_issuer.clone(), urls, legacy_tokens: config.mercure_legacy_tokens },
        serves_tls: config.tls_cert.is_some(),
        anonymous: config.mercure_anonymous,
        cookie: config.mercure_cookie.clone(),
        // The settings of the internal topic that stores all Mercure updates. The hub stores its active subscriptions
        // as presence members of that topic, so listing them requires presence.
        storage_settings: DefaultSettings { retention, presence: config.mercure_subscriptions },
    };
    Ok(Some((Arc::new(hub), [publishers, subscribers])))
}

/// Reads the key files of publishers and of subscribers, in that order. Keys at a URL are not fetched yet.
pub(super) fn keys(config: &Config) -> Result<[Keys; 2], KeysError> {
    let Config { mercure_publisher_key_file: publishers, mercure_subscriber_key_file: subscribers, .. } = config;
    let load = |inputs, setting, url| Keys::for_hub(inputs, setting, url, config.placeholders());
    Ok([
        load(publishers, "mercure-publisher-key-file", config.mercure_publisher_jwks_url.as_ref())?,
        load(subscribers, "mercure-subscriber-key-file", config.mercure_subscriber_jwks_url.as_ref())?,
    ])
}
