"""Declare tasks and submit jobs: registry, routing, envelopes, checks and backpressure."""
