"""The parts of `benches/run families`."""
