"""Operate on stored jobs: dead letters, pauses, revocation and diagnosis."""
