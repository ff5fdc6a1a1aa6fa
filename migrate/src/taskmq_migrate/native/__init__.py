"""Helpers shared by the rules that convert to the native API."""
