//! `repl::broker::frame` as released in 64f7c26. This file never changes: see [`super`].

use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

use repl::broker::frame::{
    AuthReason, COMMENT, Control, Format, GapReason, MemberBody, PayloadFormat, control, message, retry,
};
use repl::domain::{Cursor, Epoch, Message, Timestamp, TopicName, UserId};
use repl::state::{PresentUser, Roster, RosterChange};
use serde::Serialize;

const _: &str = COMMENT;
const _: fn(&Control<'_>, Cursor, &mut String) = control;
const _: fn(&Message, Epoch, PayloadFormat, &mut String) = message;
const _: fn(Duration, &mut String) = retry;

variants! { AuthReason { Expired, Revoked } }
implements! { AuthReason: Send + Sync + Debug + Copy + Eq + Hash + Serialize }

variants! { Control<'static> {
    Gap { requested: Cursor, first_available: Cursor, reason: GapReason, topics: &'static [TopicName] },
    Ready { cursor: Cursor }, End { topic: &'static TopicName }, Cursor { cursor: Cursor },
    Topic { topic: &'static TopicName, deleted: bool },
    Roster { topic: &'static TopicName, version: u64, members: Vec<MemberBody<'static>> },
    Presence {
        topic: &'static TopicName, version: u64, joined: Vec<MemberBody<'static>>, updated: Vec<MemberBody<'static>>,
        left: &'static [UserId],
    },
    Status { user: &'static UserId, version: u64, online: bool, since: Option<String> }, Auth { reason: AuthReason },
    Move { nodes: &'static [String], within_ms: u64 },
} }
implements! { Control<'static>: Send + Sync + Debug + Clone + Serialize }
fn control_roster<'a>(topic: &'a TopicName, roster: &'a Roster) -> Control<'a> {
    Control::roster(topic, roster)
}
fn control_presence<'a>(topic: &'a TopicName, version: u64, change: &'a RosterChange) -> Control<'a> {
    Control::presence(topic, version, change)
}
fn control_status<'a>(user: &'a UserId, version: u64, since: Option<Timestamp>) -> Control<'a> {
    Control::status(user, version, since)
}

variants! { GapReason { Retention, Epoch, Overrun, Recreated } }
implements! { GapReason: Send + Sync + Debug + Copy + Eq + Hash + Serialize }

implements! { MemberBody<'static>: Send + Sync + Debug + Clone + Serialize + From<&'static PresentUser> }

variants! { PayloadFormat { Full, Value } }
implements! { PayloadFormat: Send + Sync + Debug + Copy + Eq + Hash }

same! { Format = PayloadFormat }
