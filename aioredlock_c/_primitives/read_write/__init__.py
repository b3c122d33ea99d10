"""The read-write lock: a key for the writer, and one for each reader. Start reading at `primitive`."""
