"""The contract that every primitive meets, in both forms. See tests/README.md."""
