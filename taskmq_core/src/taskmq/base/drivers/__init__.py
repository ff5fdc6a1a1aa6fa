"""Helpers for client libraries that several packages use."""
