"""Optional tools: test fixtures, abortable tasks, a debugger and migrations."""
