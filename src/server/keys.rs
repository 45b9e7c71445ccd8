//! Keys that verify tokens: loaded from files and from a URL, and reloaded when they change.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::rejected_files::{FileGroup, RejectedFiles};
use super::reload_timer::ReloadTimer;
use crate::auth::{KeyError, KeySet, Rights, TokenRules, TokenVerifier, UserTemplates};
use crate::config::{Config, JwksUrl, secret_warning};
use crate::domain::Timestamp;
use crate::node::Node;
use crate::proxy::{self, RequestError};
use crate::task;
use crate::task::Supervisor;
use crate::text::{self, Input, Placeholders, PublicText, TextError};

/// Interval between fetches from the issuer. Most issuers publish a key long before they use it.
const FETCH_INTERVAL: Duration = Duration::from_secs(60);

/// The minimum interval between fetches that are triggered by tokens with unknown key ids. Anyone can send such tokens,
/// and could otherwise flood the issuer with requests.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(3);

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of the issuer's response. 64 RSA keys need a tenth of it.
const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// Why keys can't be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum KeysError {
    #[error("can't read {} (--{setting})", path.display())]
    Unreadable {
        path: PathBuf,
        setting: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("can't use {} (--{setting})", path.display())]
    File {
        path: PathBuf,
        setting: &'static str,
        #[source]
        source: KeyError,
    },
    /// The keys can't be used together.
    #[error(transparent)]
    Key(#[from] KeyError),
}

#[derive(Debug, Error)]
enum FetchError {
    #[error("no valid response")]
    Http(#[from] RequestError),
    #[error("the response has more than {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the response can't be read")]
    Text(#[from] TextError),
    #[error("the response contains no valid keys")]
    Key(#[from] KeyError),
}

/// The sources of keys, and what was last loaded from them.
#[derive(Debug, Default)]
pub(super) struct Keys {
    files: Vec<KeyFile>,
    file_contents: Vec<Vec<u8>>,
    file_keys: KeySet,
    url: Option<JwksUrl>,
    /// The last valid response from `url`, or empty if there has been none.
    url_content: Vec<u8>,
    url_keys: KeySet,
    /// Why the last fetch failed, if it did.
    issuer_error: watch::Sender<Option<String>>,
}

#[derive(Clone, Debug)]
struct KeyFile {
    input: Input,
    setting: &'static str,
    parse: fn(&[u8]) -> Result<KeySet, KeyError>,
    placeholders: Placeholders,
}

/// A token verifier whose keys are loaded only once.
#[derive(Debug)]
pub(crate) struct LoadedVerifier {
    pub(crate) verifier: Arc<TokenVerifier>,
    /// The issuer's URL and the cause, if its keys couldn't be fetched.
    pub(crate) issuer_error: Option<String>,
}

/// Creates the token verifier. `None` if clients are not authenticated.
///
/// # Errors
/// A file can't be used.
pub(crate) async fn load_verifier(config: &Config) -> Result<Option<LoadedVerifier>, KeysError> {
    let Some((verifier, keys)) = load(config).await? else { return Ok(None) };
    let issuer_error = keys.issuer_error.borrow().clone();
    Ok(Some(LoadedVerifier { verifier, issuer_error }))
}

/// Checks the key files.
///
/// # Errors
/// A file can't be used.
pub(super) fn check(config: &Config) -> Result<(), KeysError> {
    Keys::from_files(key_files(config)).map(drop)
}

/// Creates the token verifier, and loads its keys.
///
/// # Errors
/// A file can't be used. If the issuer doesn't respond, it is asked again later.
pub(super) async fn load(config: &Config) -> Result<Option<(Arc<TokenVerifier>, Keys)>, KeysError> {
    if !config.requires_auth() {
        return Ok(None);
    }

    let mut keys = Keys { url: config.token_jwks_url.clone(), ..Keys::from_files(key_files(config))? };
    keys.refresh().await;

    let token_rules = TokenRules {
        audiences: config.audiences(),
        is_audience_optional: config.is_audience_optional(),
        issuers: config.token_issuer.0.clone(),
        rejected_claims: config.rejected_claims(),
        life_max: config.token_life_max,
        // Whether users get rights to the per-user topics `inbox:USER`.
        inboxes: config.inboxes,
        subject_claim: config.token_subject_claim.clone(),
        user_templates: UserTemplates {
            subscribe: config.user_subscribe.clone(),
            publish: config.user_publish.clone(),
        },
    };
    let anonymous = Rights {
        subscribe: config.anonymous_subscribe.clone(),
        publish: config.anonymous_publish.clone(),
        ..Rights::default()
    };
    let verifier = keys.verifier(token_rules, anonymous)?;
    Ok(Some((Arc::new(verifier), keys)))
}

/// Whenever a key is removed from the verifier, ends the streams whose tokens were verified with that key.
pub(super) async fn end_streams_of_removed_keys(verifier: Arc<TokenVerifier>, node: Node) {
    loop {
        verifier.key_removed().await;
        node.end_streams_of_removed_keys();
    }
}

impl Keys {
    fn from_files(files: Vec<KeyFile>) -> Result<Self, KeysError> {
        let file_contents = read(&files)?;
        let file_keys = parse(&files, &file_contents)?;
        Ok(Self { files, file_contents, file_keys, ..Self::default() })
    }

    /// Reads key files of the Mercure hub. Each file holds a secret or public keys.
    pub(super) fn for_hub(
        inputs: &[Input],
        setting: &'static str,
        url: Option<&JwksUrl>,
        placeholders: Placeholders,
    ) -> Result<Self, KeysError> {
        let file =
            |input: &Input| KeyFile { input: input.clone(), setting, parse: KeySet::secret_or_keys, placeholders };
        Ok(Self { url: url.cloned(), ..Self::from_files(inputs.iter().map(file).collect())? })
    }

    pub(super) fn verifier(&self, rules: TokenRules, anonymous: Rights) -> Result<TokenVerifier, KeyError> {
        Ok(TokenVerifier::new(self.all()?, rules, anonymous))
    }

    fn all(&self) -> Result<KeySet, KeyError> {
        self.file_keys.clone().and(self.url_keys.clone())
    }

    pub(super) fn issuer_error(&self) -> watch::Receiver<Option<String>> {
        self.issuer_error.subscribe()
    }

    /// Fetches the issuer's keys. Returns whether they have changed; `None` after an error, which health checks report.
    pub(super) async fn refresh(&mut self) -> Option<bool> {
        let fetched = self.fetch().await;
        let failure = self.url.as_ref().zip(fetched.as_ref().err());
        self.issuer_error.send_replace(failure.map(|(url, error)| format!("{}: {}", url.0, text::with_causes(error))));
        fetched.ok()
    }

    async fn fetch(&mut self) -> Result<bool, FetchError> {
        let Some(url) = &self.url else { return Ok(false) };
        let content = fetch(url).await?;
        if content == self.url_content {
            return Ok(false);
        }

        self.url_keys = KeySet::parse(&content)?.public();
        self.url_content = content;
        Ok(true)
    }

    /// Parses and stores the contents of the key files. Returns whether they have changed.
    fn update_files(&mut self, contents: Vec<Vec<u8>>) -> Result<bool, KeysError> {
        if contents == self.file_contents {
            return Ok(false);
        }

        self.file_keys = parse(&self.files, &contents)?;
        for (file, content) in self.files.iter().zip(&contents) {
            if let Some(warning) = secret_warning(&file.input, content) {
                warn!("{warning}");
            }
        }
        self.file_contents = contents;
        Ok(true)
    }

    /// Updates the keys of `verifier` when they change. If the new ones can't be used, the old ones stay. Reads the
    /// files whenever `timer` fires, and also the URL after a signal, or if a token has an unknown key id.
    pub(super) fn watch(
        self,
        verifier: Arc<TokenVerifier>,
        timer: ReloadTimer,
        rejected: RejectedFiles,
        group: FileGroup,
        tasks: &Supervisor,
    ) {
        // Let tokens with unknown key ids trigger a fetch. Do so before spawning the task, which may not run until
        // after the first client request.
        if self.url.is_some() {
            verifier.enable_jwks_refresh();
        }

        tasks.spawn_restartable("key watcher", self, move |keys| {
            Box::pin(keys.reload_loop(Arc::clone(&verifier), timer.clone(), rejected.clone(), group))
        });
    }

    async fn reload_loop(
        &mut self,
        verifier: Arc<TokenVerifier>,
        mut timer: ReloadTimer,
        rejected: RejectedFiles,
        group: FileGroup,
    ) {
        let mut fetched_at = Instant::now();
        let mut last_error_text = None;
        // A drained pipe has no new content to reject, and the next start gets a new pipe.
        let has_pipe = self.files.iter().any(|file| file.input.is_pipe());

        loop {
            let unknown_key_seen = async {
                sleep_until(fetched_at + FETCH_INTERVAL_MIN).await;
                verifier.unknown_key_seen().await;
            };
            let is_triggered = tokio::select! {
                is_signalled = timer.wait() => is_signalled,
                () = unknown_key_seen => true,
            };

            let files = self.files.clone();
            let contents = task::spawn_blocking(move || read(&files)).await.expect("reading never panics");
            let files_changed = contents.and_then(|contents| self.update_files(contents));

            // After a failed fetch, retry on every iteration.
            let is_fetch_due =
                is_triggered || self.issuer_error.borrow().is_some() || fetched_at.elapsed() >= FETCH_INTERVAL;
            let mut issuer_keys_changed = false;
            let mut successful_fetch = None;
            if is_fetch_due {
                let requested_keys = verifier.begin_fetch();
                if let Some(changed) = self.refresh().await {
                    issuer_keys_changed = changed;
                    successful_fetch = Some(requested_keys);
                }
                fetched_at = Instant::now();
            }

            // Replace the keys only after a change, since the verifier then has to verify all tokens again.
            let mut installed = Ok(());
            if matches!(files_changed, Ok(true)) || issuer_keys_changed {
                info!("token keys reloaded");
                installed = self.all().map(|keys| verifier.set_keys(keys));
            }
            if installed.is_ok()
                && let Some(requested_keys) = successful_fetch
            {
                verifier.end_fetch(requested_keys, Timestamp::now());
            }

            let error = files_changed.err().or_else(|| self.all().err().map(KeysError::from));
            rejected.record(group, error.as_ref().filter(|_| !has_pipe));

            // An error that persists is logged only once.
            let error_text = error.as_ref().map(ToString::to_string);
            if error_text != last_error_text
                && let Some(error) = error
            {
                warn!(error = &error as &dyn Error, "can't reload token keys, keeping the old ones");
            }
            last_error_text = error_text;
        }
    }
}

fn key_files(config: &Config) -> Vec<KeyFile> {
    let placeholders = config.placeholders();
    let file = |setting, parse| move |input: &Input| KeyFile { input: input.clone(), setting, parse, placeholders };
    let public = config.token_key_file.iter().map(file("token-key-file", KeySet::parse));
    let secret = config.token_secret_file.iter().map(file("token-secret-file", KeySet::secret));
    public.chain(secret).collect()
}

fn read(files: &[KeyFile]) -> Result<Vec<Vec<u8>>, KeysError> {
    let read = |KeyFile { input, setting, .. }: &KeyFile| {
        let unreadable = |source| KeysError::Unreadable { path: input.name(), setting, source };
        input.read_non_empty().map_err(unreadable)
    };
    files.iter().map(read).collect()
}

fn parse(files: &[KeyFile], contents: &[Vec<u8>]) -> Result<KeySet, KeysError> {
    files.iter().zip(contents).try_fold(KeySet::default(), |keys, (file, content)| {
        let KeyFile { input, setting, parse, placeholders } = file;
        let parsed = parse(content);

        let is_meant_as_secret = match &parsed {
            Ok(_) => KeySet::parse(content).is_err(),
            Err(error) => matches!(error, KeyError::NotSecret | KeyError::Short { .. }),
        };
        if is_meant_as_secret && let Some(public) = PublicText::refused(content, *placeholders) {
            // Report a guessable secret as `Unreadable`: `KeyError` has no variant for it, and adding one would break
            // the public API.
            return Err(KeysError::Unreadable { path: input.name(), setting, source: public.into() });
        }

        let parsed = parsed.map_err(|source| KeysError::File { path: input.name(), setting, source })?;
        Ok(keys.and(parsed)?)
    })
}

async fn fetch(url: &JwksUrl) -> Result<Vec<u8>, FetchError> {
    let content = proxy::body(request(url).await?, DOCUMENT_BYTES_MAX).await?.ok_or(FetchError::TooLarge)?;
    Ok(text::strip_bom(&content)?.to_vec())
}

async fn request(url: &JwksUrl) -> Result<reqwest::Response, RequestError> {
    // A redirect could lead anywhere, such as to plain HTTP or an internal service.
    let client = proxy::client().redirect(reqwest::redirect::Policy::none()).timeout(FETCH_TIMEOUT).build()?;
    Ok(proxy::send(client.get(url.as_str())).await?.error_for_status()?)
}
