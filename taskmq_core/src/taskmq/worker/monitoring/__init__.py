"""Report a worker's state and jobs to operators, and take their commands."""
