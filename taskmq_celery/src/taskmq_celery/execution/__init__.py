"""The data of a task's run: its request fields, its result encoding and its limits."""
