"""Flow control: how many jobs a worker holds, and when each of them may start."""
