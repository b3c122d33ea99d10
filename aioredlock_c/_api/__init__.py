"""The code that the public lock classes share."""
