"""From a call or a canvas to a broker message or a job in the store."""
