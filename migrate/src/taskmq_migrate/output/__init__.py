"""Turn the changes of a run into a diff, or write them to disk."""
