//! The thread on which the calls to the application run.
//!
//! On the stream threads, each step of a call would wait behind deliveries, and the adaptive limit would mistake that delay for a
//! slow application. On Raft's threads, the TLS handshakes of the calls would delay heartbeats until followers start an election.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// The thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct CallThread(Option<Runtime>);

impl CallThread {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("auth calls").enable_all().build()?;
        Ok(Self(Some(runtime)))
    }

    pub(super) fn spawn(&self, call: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.0 {
            runtime.spawn(call);
        }
    }
}

impl Drop for CallThread {
    fn drop(&mut self) {
        // Simply dropping a runtime would block, which tokio doesn't allow in a task.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
