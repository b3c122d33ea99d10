"""Chaos tests: processes use locks on real servers under random faults, and checkers examine their logs."""
