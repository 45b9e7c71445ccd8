//! Signals to the process.

use std::env;
use std::io;
use std::process;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, oneshot};

/// The environment variable by which the npm package's launcher says that signals may arrive more than once. Ctrl-C
/// reaches this process directly, and npm and the launcher also forward it.
const FORWARDED_VARIABLE: &str = "SIGNALS_FORWARDED";

/// For this long after a signal, further signals count as forwarded copies of it, and are ignored.
const FORWARDING: Duration = Duration::from_secs(1);

pub(super) struct Signals<S> {
    /// Completes at the first SIGINT or SIGTERM. The second one ends the process at once, with the exit code that shells
    /// expect (128 + signal).
    pub(super) stop: S,
    /// Notified by SIGHUP.
    pub(super) reload: Arc<Notify>,
}

/// Installs the handlers. They run on a thread of their own, since the server's runtime may be stuck when the second signal
/// arrives.
pub(super) fn listen() -> io::Result<Signals<impl Future<Output = ()>>> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate, mut hangup) = {
        let _context = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?)
    };

    let reload = Arc::new(Notify::new());
    let hung_up = Arc::clone(&reload);
    let mut next = async move || {
        loop {
            tokio::select! {
                _ = interrupt.recv() => return SignalKind::interrupt(),
                _ = terminate.recv() => return SignalKind::terminate(),
                _ = hangup.recv() => hung_up.notify_waiters(),
            }
        }
    };

    let ignores_copies_for = env::var_os(FORWARDED_VARIABLE).map_or(Duration::ZERO, |_| FORWARDING);
    let (stop, stopped) = oneshot::channel();
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        runtime.block_on(async move {
            next().await;
            // Fails if the server has already stopped by itself.
            let _ = stop.send(());
            let first = Instant::now();
            loop {
                let kind = next().await;
                if first.elapsed() >= ignores_copies_for {
                    process::exit(128 + kind.as_raw_value());
                }
            }
        });
    })?;

    let stop = async {
        let _ = stopped.await;
    };
    Ok(Signals { stop, reload })
}
