"""The fast path of synchronous locks, step by step. support/turns.py explains how the tests order the threads."""
