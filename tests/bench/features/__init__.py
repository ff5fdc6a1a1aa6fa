"""What each feature costs through each interface, at two sizes."""
