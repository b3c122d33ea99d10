"""The seed of the tests that draw their examples. Such a test is marked `seeded`, unless it uses `@given`."""

import os

SEED = int(os.environ.get("AIOREDLOCK_TEST_SEED", "0"))  # 0 selects the examples of `make test`
