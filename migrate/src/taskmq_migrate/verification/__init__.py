"""Check that a project behaves the same before and after a conversion."""
