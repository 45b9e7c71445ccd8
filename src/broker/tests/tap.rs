//! The tap, from which the webhook reads while its receiver keeps up.

use super::*;
use crate::broker::{Tap, Tapped};
use crate::state::PageLimit;

/// Takes two messages at most, and describes the result.
fn take(tap: &Tap, position: u64) -> String {
    match tap.take(Position::new(position), PageLimit { messages: 2, bytes: u64::MAX }) {
        Tapped::Messages { messages, up_to } => {
            format!("{:?} up to {up_to}", Vec::from_iter(messages.iter().map(|message| message.position.get())))
        }
        Tapped::Behind { up_to } => format!("behind {up_to}"),
    }
}

#[test]
fn a_tap_has_the_selected_messages_since_it_was_opened() {
    let mut fixture = Fixture::new();
    fixture.publish(&["a"]);
    let tap = fixture.broker.tap(Arc::new(select("a")));
    fixture.publish(&["a", "b", "a", "a", "b"]);

    assert_eq!(take(&tap, 0), "behind 1");
    assert_eq!(take(&tap, 1), "[2, 4] up to 4");
    assert_eq!(take(&tap, 4), "[5] up to 6");
    assert_eq!(take(&tap, 6), "[] up to 6");
}

#[test]
fn a_full_tap_drops_its_oldest_messages_and_says_so() {
    let mut fixture = Fixture::new();
    let tap = fixture.broker.tap(Arc::new(select("a")));
    fixture.publish_bytes(&["a"; 18], 1024 * 1024);

    assert_eq!(take(&tap, 0), "behind 3");
    assert_eq!(take(&tap, 3), "[4, 5] up to 5");
}
