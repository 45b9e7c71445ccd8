//! Fuzzes the formats of the log, of snapshots, and of forwarded commands.

use std::convert::Infallible;

use super::entry_at;
use super::restore::{commands, rows};
use crate::domain::NodeId;
use crate::fuzz::Target;
use crate::state::log::codec::{decode_unversioned, encode_unversioned};
use crate::state::log::{Entry, Outcome, Refusal, Reply};
use crate::state::{EncodedCommand, Machine};

#[test]
fn fuzz_entries() {
    let encode = |commands| entry_at(7, commands).encode().to_vec();
    let mut corpus: Vec<_> = commands().into_iter().map(|command| encode(vec![command])).collect();
    corpus.push(encode(commands()));
    // Entries that can be decoded are applied too, which keeps messages in memory.
    Target {
        alloc_base_bytes: 1 << 20,
        alloc_per_input_byte: 256,
        iterations_divisor: 2,
        ..Target::new("entries of the log", corpus)
    }
    .run(|input| {
        if let Ok(entry) = Entry::decode(input) {
            let mut machine = Machine::new();
            let index = machine.applied();
            machine.apply(index, entry, &mut Vec::new());
        }
    });
}

#[test]
fn fuzz_commands_and_outcomes() {
    let mut corpus: Vec<_> = commands().iter().map(|command| command.encode().as_bytes().to_vec()).collect();
    corpus.extend(
        [Ok(Reply::NodeIdAllocated(NodeId::new(3))), Err(Refusal::TopicsFull)]
            .map(|outcome| encode_unversioned(&outcome)),
    );
    Target::new("commands and outcomes", corpus).run(|input| {
        let _ = EncodedCommand::parse(input.to_vec().into());
        let _ = decode_unversioned::<Outcome>(input);
    });
}

#[test]
fn fuzz_snapshot_rows() {
    let rows: Vec<_> = rows().into_iter().collect();
    let corpus = vec![encode_unversioned(&rows)];
    Target {
        alloc_base_bytes: 1 << 20,
        alloc_per_input_byte: 256,
        iterations_divisor: 4,
        ..Target::new("rows of a snapshot", corpus)
    }
    .run(|input| {
        // Mutated rows (key-value records) may be in any order.
        if let Ok(rows) = decode_unversioned::<Vec<(Vec<u8>, Vec<u8>)>>(input) {
            let _ = Machine::restore(rows.into_iter().map(Ok::<_, Infallible>));
        }
    });
}
