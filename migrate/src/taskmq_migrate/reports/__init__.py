"""Reports of a run: text, JSON, SARIF and HTML."""
