//! `repl::durations` as released in 64f7c26. This file never changes: see [`super`].

use repl::durations::Durations;
use repl::histogram::DurationHistogram;

same! { Durations = DurationHistogram }
