"""A lock with the application's own token."""

import asyncio
import json
import uuid

import pytest
import valkey
import valkey.asyncio
from support.forms import done

from aioredlock_c import LockNotOwnedError
from aioredlock_c._api import redis_py_lock
from aioredlock_c._cli.main import main as command_line


@pytest.mark.parametrize("token", ["job:7", "web-3:4711:billing", f"{uuid.UUID(int=1)}:7"])
def test_the_owner_is_the_whole_token(form, key, token, capsys):
    async def main(client):
        lock = form.Lock(client, key, timeout=60)
        assert await done(lock.acquire(token=token))
        assert await done(lock.owner()) == token
        await asyncio.to_thread(command_line, ["who", key, "--json", "--url", form.server.url])
        assert token in json.dumps(json.loads(capsys.readouterr().out)).split('"')
        await done(lock.release())

    form.run(main)


@pytest.mark.parametrize("method", [("release",), ("extend", 5), ("reacquire",), ("do_release", b"other")])
def test_errors_are_those_of_valkey_py(form, key, method):
    async def main(_):
        client = (valkey if form.threaded else valkey.asyncio).Valkey(port=form.server.port)
        for lock in client.lock(key, timeout=60), form.Lock(client, key, timeout=60):
            assert await done(lock.acquire(token="mine"))
            form.admin.delete(key)
            with pytest.raises(valkey.exceptions.LockNotOwnedError) as raised:
                await done(getattr(lock, method[0])(*method[1:]))
        assert isinstance(raised.value, LockNotOwnedError)
        await done(client.connection_pool.disconnect())

    form.run(main)


@pytest.mark.parametrize("ttl", [None, 60])
def test_a_long_wait_behind_a_key_without_a_ttl_is_logged_once(form, key, ttl, caplog, monkeypatch):
    monkeypatch.setattr(redis_py_lock, "LONG_WAIT", 0)

    async def main(client):
        form.admin.set(key, "data", ex=ttl)
        assert not await done(form.Lock(client, key, sleep=0).acquire(token="mine", blocking_timeout=0.5))
        assert form.admin.getdel(key) == b"data"
        assert sum("has no TTL" in message for message in caplog.messages) == (ttl is None)

    form.run(main)
