"""Give each test a network of its own."""

import os
import random
from contextlib import closing

import pytest

from network.hosts import Network
from network.servers import Servers


@pytest.fixture
def network(tmp_path):
    print(f"The logs of servers and clients are in {tmp_path}")
    with closing(Network()) as network:
        yield network


@pytest.fixture
def servers(network, tmp_path):
    with closing(Servers(network, tmp_path)) as servers:
        yield servers


@pytest.fixture
def seed():
    """Return the seed of the partitions and of the clients' choices. It does not determine their timing."""
    seed = int(os.environ.get("SEED") or random.randrange(1_000_000))
    print(f"To repeat these partitions, run: make network SEED={seed}")
    return seed
