"""One module for each part of a run. Each has a TITLE, a TARGET in words, and `run(bench) -> Row`."""

ORDER = (
    "tasks",
    "proxy",
    "sync",
    "threads",
    "cold",
    "held",
    "handed_over",
    "joiner",
    "semaphore",
    "fleet",
    "migration",
    "outages",
    "protected",
)
