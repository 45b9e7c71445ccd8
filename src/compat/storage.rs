//! Old names in [`crate::storage`].

use std::path::{Path, PathBuf};

use crate::storage::{BootstrapPlanFile, Log, Store, StoreError};

#[deprecated(note = "renamed to `BootstrapPlanFile`")]
pub type PlanFile = BootstrapPlanFile;

impl Log {
    #[deprecated(note = "renamed to `fail_on_full_disk`")]
    pub fn give_up(&self) {
        self.fail_on_full_disk();
    }
}

impl Store {
    /// # Errors
    /// As [`Self::quarantine`].
    #[deprecated(note = "renamed to `quarantine`")]
    pub fn set_aside(dir: &Path) -> Result<PathBuf, StoreError> {
        Self::quarantine(dir)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `open_with_sync_hook`")]
    pub fn open_told(dir: &Path, synced: impl Fn() + Send + Sync + 'static) -> Result<Self, StoreError> {
        Self::open_with_sync_hook(dir, synced)
    }
}
