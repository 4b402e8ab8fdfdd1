//! Measures the tree alone, beside the standard library's `BTreeMap`.
//!
//! `cargo run --release -p store-collections --example tree_bench`

use std::collections::BTreeMap;
use std::hint::black_box;
use std::time::Instant;

use store_collections::{Entry, Remains, Splice, Tree};
use xxhash_rust::xxh3::xxh3_64;

const STEPS: u64 = 200_000;
const VALUE: &[u8] = b"twelve bytes";

fn key(number: u64) -> [u8; 8] {
    xxh3_64(&number.to_le_bytes()).to_be_bytes()
}

fn upsert(tree: &mut Tree, number: u64) {
    let (key, mut inserted) = (key(number), Vec::new());
    Entry::new(&key, VALUE).pack(&mut inserted);
    let (at, removed) = tree.search(&key).map_or_else(|at| (at, 0), |(at, _)| (at, 1));
    tree.apply(Splice { at, removed, inserted: &inserted }, &mut Remains::default());
}

/// The nanoseconds of one step with an entry that exists.
fn time(entries: u64, mut step: impl FnMut(u64)) -> u128 {
    let begun = Instant::now();
    (0..STEPS).for_each(|number| step(number % entries));
    begun.elapsed().as_nanos() / u128::from(STEPS)
}

fn main() {
    println!("| entries | lookup, ns | change | change of a clone | `BTreeMap`: lookup | change |");
    println!("| ---: | ---: | ---: | ---: | ---: | ---: |");
    for entries in [100, 10_000, 1_000_000, 10_000_000] {
        let mut tree = Tree::default();
        (0..entries).for_each(|number| upsert(&mut tree, number));
        let mut map: BTreeMap<_, _> =
            (0..entries).map(|it| (key(it).to_vec(), VALUE.to_vec())).collect();
        let times = [
            time(entries, |number| _ = black_box(tree.search(&key(number)))),
            time(entries, |number| upsert(&mut tree, number)),
            time(entries, |number| upsert(&mut tree.clone(), number)),
            time(entries, |number| _ = black_box(map.get(&key(number)[..]))),
            time(entries, |number| _ = map.insert(key(number).to_vec(), VALUE.to_vec())),
        ];
        println!("| {entries} | {} |", times.map(|ns| ns.to_string()).join(" | "));
    }
}
