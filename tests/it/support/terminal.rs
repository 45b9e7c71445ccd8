//! A pseudoterminal, for commands that behave differently on one.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};

use super::cluster::wait_until;
use crate::support::program::repl;

/// A command that runs on a pseudoterminal.
pub(crate) struct Terminal {
    child: Child,
    input: File,
    device: OwnedFd,
    seen: Arc<Mutex<String>>,
}

impl Terminal {
    pub(crate) fn start(args: &[&str]) -> Self {
        let (master, device) = open_pseudoterminal();
        tcsetwinsize(&device, Winsize { ws_row: 20, ws_col: 100, ws_xpixel: 0, ws_ypixel: 0 }).expect("resized");

        let stdio = || Stdio::from(device.try_clone().expect("a copy"));
        let child =
            repl(args).env("TERM", "xterm").stdin(stdio()).stdout(stdio()).stderr(stdio()).spawn().expect("it runs");

        let input = File::from(master);
        let mut output = input.try_clone().expect("a copy");
        let seen = Arc::new(Mutex::new(String::new()));
        let shared_seen = Arc::clone(&seen);
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                *shared_seen.lock() += &String::from_utf8_lossy(&bytes[..count]);
            }
        });

        Self { child, input, device, seen }
    }

    /// Returns all output so far.
    pub(crate) fn seen(&self) -> String {
        self.seen.lock().clone()
    }

    /// Waits until the output contains a text.
    pub(crate) async fn wait_for_output(&self, text: &str) {
        wait_until(&format!("{text} on the terminal"), async || self.seen().contains(text).then_some(())).await;
    }

    /// Waits until the latest complete screen contains all parts. Returns it.
    pub(crate) async fn wait_for_screen(&self, parts: &[&str]) -> String {
        wait_until(&format!("{parts:?} on the screen"), async || {
            let seen = self.seen();
            let screen = seen.rsplit("\x1b[H").find(|screen| screen.ends_with("\x1b[J"))?;
            parts.iter().all(|part| screen.contains(part)).then(|| screen.to_owned())
        })
        .await
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.input.write_all(keys.as_bytes()).expect("written");
    }

    /// Whether typed characters are echoed.
    pub(crate) fn echoes(&self) -> bool {
        tcgetattr(self.device.as_fd()).expect("a terminal").local_modes.contains(LocalModes::ECHO)
    }

    pub(crate) async fn wait_for_exit(&mut self) -> Option<i32> {
        wait_until("the command exits", async || self.child.try_wait().expect("a process")).await.code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Opens a pseudoterminal. Returns the master side, and the device for the program. Child processes inherit neither.
pub(crate) fn open_pseudoterminal() -> (OwnedFd, OwnedFd) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
    grantpt(&master).expect("access is granted");
    unlockpt(&master).expect("unlocked");

    let name = ptsname(&master, Vec::new()).expect("a name");
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let device = open(name.as_c_str(), flags, Mode::empty()).expect("the device");
    (master, device)
}
