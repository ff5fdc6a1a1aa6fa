"""Helpers that know nothing about jobs: time, units, URLs, validation and threads."""
