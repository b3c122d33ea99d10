"""The semaphore: one lock for each permit. Start reading at `primitive`."""
