"""Keep the leases of held deliveries, and return the jobs that a worker cannot finish."""
