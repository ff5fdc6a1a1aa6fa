"""Automatic setup for frameworks such as Django."""
