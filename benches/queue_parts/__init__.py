"""The parts of ../queues."""
