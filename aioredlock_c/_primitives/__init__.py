"""The locking algorithms. They run on an event loop and serve both tasks and threads."""
