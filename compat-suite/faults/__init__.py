"""Run one Celery program on real Celery and on the shim under faults, and compare."""
