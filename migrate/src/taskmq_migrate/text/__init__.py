"""Files as plain text: their kind, their encoding, and edits to them."""
