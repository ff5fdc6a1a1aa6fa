"""Parsed files as rules see them: Python, TOML, YAML and plain text."""
