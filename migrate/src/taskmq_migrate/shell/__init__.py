"""Find shell commands in files, and the programs that they run."""
