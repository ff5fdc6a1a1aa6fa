"""A long run of the example shop under faults: ``make soak-shop``."""
