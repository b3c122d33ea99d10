import pytest
from support.servers import running_server

pytest.register_assert_rewrite("contract.scene")


@pytest.fixture(scope="session")
def store(any_server):
    """A server for this suite alone: it lists the keys after every step, so there must be few."""
    with running_server(any_server.kind) as server:
        yield server
