"""Threads, event loops, and waits that end."""
