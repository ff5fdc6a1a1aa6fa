"""Run one delivery and decide how it is settled."""
