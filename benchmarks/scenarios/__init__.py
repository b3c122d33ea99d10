"""One module for each part of a run. Each has TITLE, TARGET (as text) and `run(bench) -> Row`."""

ORDER = (
    "tasks",
    "sync",
    "threads",
    "cold",
    "held",
    "handed_over",
    "joiner",
    "semaphore",
    "migration",
    "outages",
    "protected",
)
