//! Reads a value through a reference that points into either a slot or the heap. It should print 7.
//!
//! Optimised by Rust 1.100.1, it prints 1: LLVM 23's pass GVN removes the load, and uses the value that was just stored in
//! the slot also on the path through the heap. `-C llvm-args=-enable-load-pre=false` prevents that.

use std::hint::black_box;

enum Place {
    Heap,
    Nowhere,
    Slot,
}

#[cfg_attr(workaround, inline(never))]
fn newest<'a>(place: Place, slot: &'a u64, heap: &'a Vec<u64>) -> Option<&'a u64> {
    match place {
        Place::Heap => heap.last(),
        Place::Nowhere => None,
        Place::Slot => Some(slot),
    }
}

fn store_and_read(slots: &mut [u64; 2], place: Place, heap: &Vec<u64>) -> u64 {
    slots[0] = 1;
    *newest(place, &slots[0], heap).unwrap_or(&slots[1])
}

fn main() {
    let store_and_read: fn(&mut [u64; 2], Place, &Vec<u64>) -> u64 = black_box(store_and_read);
    black_box([Place::Nowhere, Place::Slot]);
    print!("{}", store_and_read(&mut [0; 2], Place::Heap, &vec![7]));
}
