"""``Config.encryption_keys``: encrypt users' values where they leave the process. See ADR 59.

This package is imported only by apps that have keys.
"""
