"""Declare tasks: `Task`, its decorators, registry, middleware and context."""
