"""Stored outcomes and timings by task and queue. Workers write them; reports read them."""
