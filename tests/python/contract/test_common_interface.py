"""The methods and arguments that all lock classes have in common."""

import asyncio
import inspect
from unittest import mock

import pytest
from support.forms import done

from aioredlock_c import LockNotAcquiredError, testing
from contract.holder import finished, in_thread
from contract.scene import for_all_at_once, for_each, until
from contract.subjects import CLASSES, SELECTED


@for_each(CLASSES)
async def test_locked(scene):
    await scene.assert_knows_if_locked()


@for_each([subject for subject in CLASSES if subject.limit == 1])
async def test_locked_on_the_testing_server(scene):
    with testing.server() as server:
        lock, name = scene.lock(), scene.subject.names(scene.name)[-1]
        assert not await done(lock.locked())
        server.take(name, read=scene.subject.side == "read")
        assert await done(lock.locked())
        server.free(name)
        assert not await done(lock.locked())


@for_each([subject for subject in CLASSES if subject.side == "read"])
async def test_locked_tells_the_sides_apart_and_ignores_crashed_readers(scene):
    lock = scene.subject.factory(scene.client, scene.name)
    scene.admin.sadd(f"{scene.name}:arl-readers", *(f"{number:032x}" for number in range(20)))
    for side, expected in (lock.read, [True, False]), (lock.write, [False, True]):
        assert [await done(each.locked()) for each in (lock.read, lock.write)] == [False, False]
        hold = await done(side.acquire())
        assert [await done(each.locked()) for each in (lock.read, lock.write)] == expected
        await done(hold.release())


@for_each([subject for subject in SELECTED if subject.kind != "redisson"])
async def test_blocking_in_the_constructor(scene):
    await scene.lock_once(blocking=False)
    rival = await scene.rival().entered()
    with pytest.raises(LockNotAcquiredError, match="non-blocking"):
        await scene.lock_once(blocking=False)
    if not scene.subject.is_decorator:
        assert not await done(scene.lock(blocking=False).acquire())
    await rival.leave()


@for_each([subject for subject in CLASSES if str(subject) != "lock-threads"])
async def test_acquire_false_does_not_wait(scene):
    lock, rival = scene.lock(), await scene.rival().entered()
    assert not await finished(
        in_thread(lock.acquire, False)
        if scene.subject.threaded
        else asyncio.ensure_future(lock.acquire(False))
    )
    await rival.leave()


@for_each(CLASSES)
async def test_repr_names_the_class_and_the_lock(scene):
    assert repr(scene.lock()).startswith(f"<{scene.subject.export}") and scene.name in repr(scene.lock())


@pytest.mark.portable
@pytest.mark.parametrize("instance", [True, False])
@pytest.mark.parametrize("subject", CLASSES, ids=str)
def test_autospec(subject, instance):
    lock = mock.create_autospec(subject.factory, instance=instance, spec_set=True)
    lock = lock if instance else lock.return_value
    assert lock.name is not None
    lock = getattr(lock, subject.side) if subject.side else lock

    async def main():
        if subject.threaded:
            subject.call(lock, id)
        else:
            await subject.acall(lock, mock.AsyncMock())
        for result in lock.acquire(blocking=False), lock.locked(), lock.release():
            assert inspect.isawaitable(result) != subject.threaded
            await done(result)

    asyncio.run(main())
    lock.release.assert_called_once_with()
    with pytest.raises(AttributeError):
        lock.unlock()


@for_all_at_once
@pytest.mark.slow
@pytest.mark.parametrize("expires", [False, True])
async def test_a_long_wait_behind_a_key_without_a_ttl_is_logged_once(scene, caplog, expires):
    def warnings():
        return [each for each in caplog.messages if "has no TTL" in each and scene.name in each]

    if scene.subject.limit > 1:
        return  # no application names its data like a permit
    name = scene.subject.names(scene.name)[-1]
    key = f"redisson:{name}" if scene.subject.kind == "redisson" else name
    scene.admin.set(key, "data", px=6000 if expires else None)
    waiters = [scene.holder() for _ in range(3)]
    if not expires:
        await until(warnings)
        assert scene.admin.getdel(key) == "data"
    await asyncio.gather(*(waiter.leave() for waiter in waiters))
    assert len(warnings()) == (not expires)
