//! A one-way flag that tasks can wait for.

use tokio::sync::watch;

/// A flag that stays set once it is set. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latch(watch::Sender<bool>);

impl Latch {
    pub(crate) fn set(&self) {
        self.0.send_replace(true);
    }

    pub(crate) fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until the latch is set. Safe to cancel.
    pub(crate) async fn wait(&self) {
        // The wait can't fail, because `self` owns the channel's sender.
        let _ = self.0.subscribe().wait_for(|is_set| *is_set).await;
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn setting_a_latch_releases_earlier_and_later_waiters() {
        let latch = Latch::default();
        let setter = latch.clone();
        let mut earlier = pin!(latch.wait());
        assert!(earlier.as_mut().now_or_never().is_none());
        assert!(!latch.is_set());

        setter.set();
        assert!(latch.is_set());
        assert!(earlier.now_or_never().is_some());
        assert!(latch.wait().now_or_never().is_some());
    }
}
