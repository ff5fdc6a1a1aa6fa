"""Inspect, revoke, diagnose and roll back; and the state that beats share."""
