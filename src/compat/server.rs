//! Old names in [`crate::server`].

use std::sync::Arc;

use crate::config::Settings;
use crate::server::{KeysError, StartupReport, token_verifier};

// Now `BackupSummary`, `DisasterRecoveryError`, `NewClusterError`, `RecoveryPoint` and `inspect_backup`.
#[allow(deprecated, reason = "the old names keep working")]
pub use crate::node::{Contents, DisasterError, RefoundError, Refounded, backup_contents};

#[deprecated(note = "renamed to `StartupReport`")]
pub type Started = StartupReport;

#[deprecated(note = "renamed to `ServerEvent`")]
pub use crate::server::ServerEvent as News;

/// # Errors
/// As [`token_verifier`].
#[deprecated(note = "renamed to `token_verifier`")]
pub async fn authority(settings: &Settings) -> Result<Option<Arc<crate::auth::TokenVerifier>>, KeysError> {
    token_verifier(settings).await
}
