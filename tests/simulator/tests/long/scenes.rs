//! Plays many seeds of the scenes that precede the main cluster. The unit tests play only a few.

use frontend::connection::Ending;
use simulator::{play_connection, play_shards};

#[test]
fn connections_keep_their_invariants_and_reach_every_ending() {
    let play =
        |seed| play_connection(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    let endings: Vec<_> = (0..500).map(play).collect();
    for ending in [None, Some(Ending::Lingering), Some(Ending::Revoked), Some(Ending::OverItsBound)]
    {
        assert!(endings.contains(&ending), "{ending:?}");
    }
}

#[test]
fn shards_keep_their_invariants() {
    let replies = (0..40).map(|seed| play_shards(seed).map_err(|violation| (seed, violation)));
    assert!(replies.sum::<Result<usize, _>>().unwrap() > 1_000);
}
