"""Read a job's state, and wait for its result."""
