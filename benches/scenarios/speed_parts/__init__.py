"""The parts of benches/run speed."""
