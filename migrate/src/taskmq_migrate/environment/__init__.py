"""Make a converted project installable: where taskmq comes from, and stale lock files."""
