"""Optional support for web frameworks. Each module imports its framework."""
