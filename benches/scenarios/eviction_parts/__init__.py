"""The parts of `benches/run eviction`."""
