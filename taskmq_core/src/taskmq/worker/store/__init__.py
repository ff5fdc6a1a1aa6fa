"""The loop's calls to the store: reserving, settling and maintenance, also through outages."""
