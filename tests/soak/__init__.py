"""A long run of mixed jobs under faults: ``make soak``."""
