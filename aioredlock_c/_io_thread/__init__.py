"""Run the operations of synchronous locks on a background event loop."""
