"""Optional support for other libraries. Each module imports its library."""
