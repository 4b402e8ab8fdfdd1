"""The parts of `benches/run shards`."""
