"""Tests on the kernel's network stack, in which a partition drops packets. Run them with `make network`."""
