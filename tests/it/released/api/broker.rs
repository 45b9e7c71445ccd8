//! `repl::broker` as released in 64f7c26. This file never changes: see [`super`].

use std::fmt::Debug;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use repl::broker::{
    Broker, BrokerOptions, BrokerStats, Chunk, ChunkBuffer, Delivery, Feed, FlushTimer, Format, Pacer, PayloadFormat,
    Producer, Subscription,
};
use repl::domain::{Epoch, Position, Selection, TopicName};
use repl::histogram::DurationHistogram;
use repl::state::Event;

implements! { Broker: Send + Sync + Debug + Clone }
const _: fn(Epoch, BrokerOptions) -> (Broker, Producer, FlushTimer) = Broker::new;
const _: fn(&Broker, Selection, PayloadFormat) -> Subscription = Broker::subscribe;
const _: fn(&Broker) -> Position = Broker::position;
const _: fn(&Broker, Position) -> bool = Broker::may_include_final_message;
const _: fn(&Broker, &TopicName) -> usize = Broker::subscribers;
const _: fn(&Broker) -> DurationHistogram = Broker::delivery_latency;
const _: fn(&Broker) -> BrokerStats = Broker::stats;
const _: fn(&Broker) -> DurationHistogram = Broker::deliveries;

fields! { BrokerOptions {
    round_max: Duration, rest_per_round: u32, batch_bytes_max: usize, ring_bytes_max: usize, budget_bytes_max: usize,
} }
implements! { BrokerOptions: Send + Sync + Debug + Copy + Default + Eq }

fields! { BrokerStats {
    subscriptions: u64, logs: u64, kept_bytes: u64, batches: u64, frames: u64, rounds_cut: u64, delivered_frames: u64,
    delivered_bytes: u64, behind: u64,
} }
implements! { BrokerStats: Send + Sync + Debug + Copy + Default + Eq }

implements! { Chunk: Send + Sync + Debug + Clone + Eq + AsRef<[u8]> + for<'a> From<&'a [u8]> }
const _: fn(&Chunk) -> Bytes = Chunk::sse_bytes;
const _: fn(&Chunk) -> &[u8] = Chunk::http_chunk;
const _: fn(&Chunk) -> Bytes = Chunk::blocks;
const _: fn(&Chunk) -> &[u8] = Chunk::framed;

implements! { ChunkBuffer: Send + Sync + Debug + Default + AsRef<[u8]> }
const _: fn(usize) -> ChunkBuffer = ChunkBuffer::with_capacity;
const _: fn(&mut ChunkBuffer, &[u8]) = ChunkBuffer::push;
const _: fn(&ChunkBuffer) -> usize = ChunkBuffer::len;
const _: fn(&ChunkBuffer) -> bool = ChunkBuffer::is_empty;
const _: fn(ChunkBuffer) -> Chunk = ChunkBuffer::freeze;
const _: fn(usize) -> ChunkBuffer = ChunkBuffer::with_room;

variants! { Delivery { Frames { chunk: Chunk, position: Position }, Behind } }
implements! { Delivery: Send + Sync + Debug + Clone + Eq }

implements! { FlushTimer: Send + Sync + Debug }
fn flush_timer_run(it: FlushTimer) -> impl Future<Output = ()> + Send {
    FlushTimer::run(it)
}

implements! { Producer: Send + Sync + Debug }
const _: fn(&mut Producer, &[Event]) = Producer::deliver;
const _: fn(&mut Producer, Position) = Producer::reset;

implements! { Subscription: Send + Sync + Debug }
const _: fn(&Subscription) -> Position = Subscription::start_position;
const _: fn(&mut Subscription, &mut Context<'_>) -> Poll<Delivery> = Subscription::poll_next;
const _: fn(&mut Subscription) -> Option<Position> = Subscription::resume_position;
const _: fn(&mut Subscription) -> Position = Subscription::resubscribe;
const _: fn(&Subscription) -> Position = Subscription::from;
const _: fn(&mut Subscription) -> Option<Position> = Subscription::quiet_position;
fn subscription_next(it: &mut Subscription) -> impl Future<Output = Delivery> + Send {
    Subscription::next(it)
}

same! { Feed = Producer }
same! { Format = repl::broker::frame::PayloadFormat }
same! { Pacer = FlushTimer }
same! { PayloadFormat = repl::broker::frame::PayloadFormat }
