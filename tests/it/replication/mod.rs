//! Elections, and the consistency of reads and writes across nodes.

mod busy_leader;
mod clocks;
mod consistent_reads;
mod differing_data;
mod digest;
mod failover;
mod forwarded_writes;
mod isolation;
mod slow_disk;
