//! Builds the Mercure hub from the settings.

use std::path::PathBuf;
use std::sync::Arc;

use super::keys::{Keys, KeysError};
use crate::auth::{HubPolicy, Rights, TokenPolicy, TokenVerifier};
use crate::config::Settings;
use crate::domain::{Retention, TopicSettings};
use crate::http::Hub;
use crate::mercure::HubUrl;

/// A token verifier, and the sources of its keys.
type Verifier = (Arc<TokenVerifier>, Keys);

/// The hub, and the verifiers for publishers and subscribers, whose keys the caller keeps reloading.
type Loaded = (Arc<Hub>, [Verifier; 2]);

/// `None` if the hub is off.
pub(super) fn load(settings: &Settings) -> Result<Option<Loaded>, KeysError> {
    if !settings.is_mercure_enabled() {
        return Ok(None);
    }
    let verifier = |paths: &[PathBuf], setting| -> Result<Verifier, KeysError> {
        let keys = Keys::for_hub(paths, setting)?;
        let token_rules = TokenPolicy { life_max: settings.token_life_max, ..TokenPolicy::default() };
        Ok((Arc::new(TokenVerifier::new(keys.all()?, token_rules, Rights::default())), keys))
    };
    let publishers = verifier(&settings.mercure_publisher_key_file, "mercure-publisher-key-file")?;
    let subscribers = verifier(&settings.mercure_subscriber_key_file, "mercure-subscriber-key-file")?;
    let retention = Retention {
        max_messages: settings.mercure_history,
        max_bytes: settings.mercure_history_bytes.bytes(),
        max_age_seconds: settings.mercure_history_age.as_secs(),
    };
    let hub = Hub {
        publishers: Arc::clone(&publishers.0),
        subscribers: Arc::clone(&subscribers.0),
        policy: HubPolicy { issuers: settings.mercure_issuer.clone(), legacy_tokens: settings.mercure_legacy_tokens },
        url: settings.mercure_audience.as_ref().and_then(|url| HubUrl::parse(url.as_str())),
        serves_tls: settings.tls_cert.is_some(),
        anonymous: settings.mercure_anonymous,
        cookie: settings.mercure_cookie.clone(),
        // The broker topic that stores all updates. Its presence list holds the active subscriptions.
        storage_settings: TopicSettings { retention, presence: settings.mercure_subscriptions },
    };
    Ok(Some((Arc::new(hub), [publishers, subscribers])))
}
