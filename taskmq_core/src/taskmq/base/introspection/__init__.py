"""Read signatures, annotations, overrides and exception classes."""
