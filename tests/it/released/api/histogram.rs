//! `repl::histogram` as released in 64f7c26. This file never changes: see [`super`].

use std::fmt::Debug;
use std::time::Duration;

use repl::histogram::DurationHistogram;

implements! { DurationHistogram: Send + Sync + Debug + Clone + Default }
const _: fn(&DurationHistogram, Duration) = DurationHistogram::record;
const _: fn(&DurationHistogram) -> Vec<(u64, u64)> = DurationHistogram::counts;
const _: fn(&DurationHistogram) -> u64 = DurationHistogram::count;
const _: fn(&DurationHistogram) -> Duration = DurationHistogram::total;
