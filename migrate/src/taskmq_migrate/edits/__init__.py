"""Edits that many rules share: arguments, imports and markers."""
