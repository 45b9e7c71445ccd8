//! Values that are reloaded when their files change.

use std::error::Error;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use sha2::{Digest, Sha256};
use tracing::{info, warn};

use super::TlsError;
use super::pem::Pem;
use crate::text::Input;

/// Makes the value from the content of the files.
type Build<T, const N: usize> = Box<dyn Fn(&[Pem; N]) -> Result<T, TlsError> + Send + Sync>;

/// A value that is made from files, and replaced when they change.
pub(super) struct Reloadable<T, const N: usize> {
    inputs: [Input; N],
    build: Build<T, N>,
    current: RwLock<Arc<T>>,
    /// The digest of the files when they were last read, valid or not. `None` if they could not be read.
    seen: Mutex<Option<[u8; 32]>>,
}

impl<T, const N: usize> Reloadable<T, N> {
    /// Reads the inputs, and builds the initial value from them. Does blocking I/O.
    pub(super) fn new(inputs: [Input; N], build: Build<T, N>) -> Result<Self, TlsError> {
        let files = read(&inputs)?;
        let current = RwLock::new(Arc::new(build(&files)?));
        Ok(Self { inputs, build, current, seen: Mutex::new(Some(digest(&files))) })
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads the files again. If they can't be used, keeps the old value, and logs a warning once. Does blocking I/O.
    pub(super) fn reload(&self) {
        let files = read(&self.inputs);
        let found = files.as_ref().ok().map(digest);
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if *seen == found {
            return;
        }
        *seen = found;

        let certificate = self.inputs.first().map(ToString::to_string).unwrap_or_default();
        match files.and_then(|files| (self.build)(&files)) {
            Ok(value) => {
                *self.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(value);
                info!("reloaded the certificate in {certificate}");
            }
            Err(error) => {
                warn!(error = &error as &dyn Error, "can't reload {certificate}, keeping the old certificate");
            }
        }
    }
}

impl<T, const N: usize> fmt::Debug for Reloadable<T, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloadable").field(&self.inputs).finish()
    }
}

fn read<const N: usize>(inputs: &[Input; N]) -> Result<[Pem; N], TlsError> {
    let files: Vec<Pem> = inputs.iter().map(Pem::read).collect::<Result<_, _>>()?;
    Ok(files.try_into().unwrap_or_else(|_| unreachable!("as many as there are inputs")))
}

fn digest<const N: usize>(files: &[Pem; N]) -> [u8; 32] {
    let mut digest = Sha256::new();
    for file in files {
        digest.update(Sha256::digest(&file.text));
    }
    digest.finalize().into()
}
