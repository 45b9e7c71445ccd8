//! Builds the Mercure hub from the settings.

use std::sync::Arc;

use super::keys::{Keys, KeysError};
use crate::auth::{HubPolicy, Rights, TokenPolicy, TokenVerifier};
use crate::config::{AddedSettings, AudienceUrl, Settings};
use crate::domain::Retention;
use crate::domain::topic_settings::DefaultSettings;
use crate::http::Hub;
use crate::mercure::HubUrl;

/// A token verifier, and the sources of its keys.
type Verifier = (Arc<TokenVerifier>, Keys);

/// The hub, and the verifiers for publishers and subscribers, whose keys the caller keeps reloading.
type Loaded = (Arc<Hub>, [Verifier; 2]);

/// `None` if the hub is off. If an issuer doesn't respond, it is asked again later.
pub(super) async fn load(settings: &Settings, added: &AddedSettings) -> Result<Option<Loaded>, KeysError> {
    if !added.is_mercure_enabled(settings) {
        return Ok(None);
    }
    let verifier = async |mut keys: Keys| -> Result<Verifier, KeysError> {
        keys.refresh().await;
        let token_rules = TokenPolicy { life_max: settings.token_life_max, ..TokenPolicy::default() };
        Ok((Arc::new(TokenVerifier::new(keys.all()?, token_rules, Rights::default())), keys))
    };
    let [publishers, subscribers] = keys(settings, added)?;
    let (publishers, subscribers) = tokio::try_join!(verifier(publishers), verifier(subscribers))?;
    let urls = settings.mercure_audience.iter().flat_map(AudienceUrl::all).filter_map(HubUrl::parse).collect();
    let retention = Retention {
        max_messages: settings.mercure_history,
        max_bytes: settings.mercure_history_bytes.bytes(),
        max_age_seconds: settings.mercure_history_age.as_secs(),
    };
    let hub = Hub {
        publishers: Arc::clone(&publishers.0),
        subscribers: Arc::clone(&subscribers.0),
        policy: HubPolicy {
            issuers: settings.mercure_issuer.clone(),
            urls,
            legacy_tokens: settings.mercure_legacy_tokens,
        },
        serves_tls: settings.tls_cert.is_some(),
        anonymous: settings.mercure_anonymous,
        cookie: settings.mercure_cookie.clone(),
        // The broker topic that stores all updates. Its presence list holds the active subscriptions.
        storage_settings: DefaultSettings { retention, presence: settings.mercure_subscriptions },
    };
    Ok(Some((Arc::new(hub), [publishers, subscribers])))
}

/// The keys of publishers and of subscribers, as far as they are in files.
pub(super) fn keys(settings: &Settings, added: &AddedSettings) -> Result<[Keys; 2], KeysError> {
    let Settings { mercure_publisher_key_file: publishers, mercure_subscriber_key_file: subscribers, .. } = settings;
    Ok([
        Keys::for_hub(publishers, "mercure-publisher-key-file", added.mercure_publisher_jwks_url.as_ref())?,
        Keys::for_hub(subscribers, "mercure-subscriber-key-file", added.mercure_subscriber_jwks_url.as_ref())?,
    ])
}
