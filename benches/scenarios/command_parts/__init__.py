"""The parts of benches/run commands."""
