"""Prometheus metrics and OpenTelemetry traces. Imported only when one of them is enabled."""
