"""Find and rewrite the requirements that a project declares."""
