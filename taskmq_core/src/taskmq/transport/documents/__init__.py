"""The documents that a store keeps beside its jobs, such as progress and logs."""
