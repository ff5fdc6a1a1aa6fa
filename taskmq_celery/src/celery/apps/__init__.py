"""The foreground programs: worker, beat and multi."""
