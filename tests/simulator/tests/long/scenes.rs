//! Plays many seeds of the scenes that precede the main cluster. The unit tests play only a few.

use frontend::connection::Ending;
use simulator::{ShardCounts, play_connection, play_shards};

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
fn shards_keep_their_invariants_and_reach_every_path_of_forwarding() {
    let mut total = ShardCounts::default();
    for seed in 0..60 {
        total += play_shards(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
    let ShardCounts { replies, forwarded, given_back, replayed, probes, probe_hits, upgrades } =
        total;
    assert!(replies > 1_000 && forwarded > 1_000, "{total:?}");
    assert!(![given_back, replayed, probes, probe_hits, upgrades].contains(&0), "{total:?}");
}
