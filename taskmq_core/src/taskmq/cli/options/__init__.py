"""Options and help text of the commands, one module for each command group."""
