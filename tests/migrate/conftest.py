"""What the codemod's tests share."""

# The projects that are moved have tests of their own, which run after they were moved.
collect_ignore_glob = ["projects/*"]
