"""What a job is: its id, envelope, options, limits, deliveries and failures."""
