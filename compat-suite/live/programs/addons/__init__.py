"""One program for each add-on, named after its distribution."""
