"""The store in the place of a Redis."""
