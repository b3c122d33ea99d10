"""The way to a master that sentinels name; to hear of a new one at once.

A failover can leave two masters for ten seconds. A session that stayed with the old one would believe in leases
that the new one gives to somebody else. So it moves as soon as a sentinel announces the new one.

The announcement comes a second after the promotion. Locks that the old master released in that second are still
taken on the new one. The session releases them there again.
"""

from __future__ import annotations

import asyncio
import time
import weakref
from asyncio import sleep  # tests of programs replace asyncio.sleep
from collections import deque
from typing import Any

from .._compat.asyncio import jitter
from .._core import Session
from .._log import log, printable
from .direct import FAILOVER, DirectRoute
from .resp import Address, Link, ask, packed, split

# As soon as there is another master, the sentinel that leads the failover publishes the first, the others the
# second. The leader publishes the second only when all replicas have followed: a second later, or more.
CHANNELS = (b"+promoted-slave", b"+switch-master")
SPREAD = 3.0  # seconds until all sentinels know of a switch: they inform each other every two
LIMIT = 1.0  # seconds for the answer of a sentinel
BEAT = 1.0  # seconds between two PINGs; a sentinel that has not answered the last one is given up
PAUSE = 0.1  # seconds at most before the next sentinel is tried; BEAT once all have been
HEARD = 2.0  # seconds after a promotion in which it is heard of: sentinels ask servers every second


class MasterRoute(DirectRoute):
    """See the module. Connections of ours get this object instead of the pool, and ask it for the address.

    The connections that the user's Sentinel object keeps belong to one event loop. Each question has a new one,
    so that the standby thread can ask too.
    """

    is_master = True
    check_connection = False

    def __init__(self, pool: Any, errors: Any) -> None:
        super().__init__(pool, errors)
        self.patience = max(self.patience, FAILOVER)
        self.service_name: str = pool.service_name
        self._host: str | None = getattr(pool.sentinel_manager, "_force_master_ip", None)
        self._others: int = getattr(pool.sentinel_manager, "min_other_sentinels", 0)
        # The first is asked first.
        self.sentinels = [
            DirectRoute(each.connection_pool, errors) for each in pool.sentinel_manager.sentinels
        ]
        for sentinel in self.sentinels:
            sentinel.reply_timeout = LIMIT
        self._session: Any = None  # a weak reference
        self._switch: tuple[Address | None, Address] | None = None  # the last one: from, to ...
        self._known_at = 0.0  # ... and when all sentinels know of it
        self._written: deque[tuple[float, bytes]] = deque()  # when, and what, to the session's master
        self._failures = 0  # sentinels in a row that announce nothing

    def make_connection(self, **replaced: Any) -> Any:
        return super().make_connection(connection_pool=self, **replaced)

    async def get_master_address(self) -> Address:
        """Called by the connection class of the library. Raises its ConnectionError where no sentinel knows."""
        if self._switch is not None and time.monotonic() < self._known_at:
            return self._switch[1]
        said = []
        for sentinel in self.sentinels:
            self.give_up(sentinel)  # where it is slow, the dial beside this one asks another
            try:
                address = await self._ask(sentinel)
            except Exception as error:
                said.append(sentinel.readable(f"{type(error).__name__}: {error}"))
            else:
                self.sentinels = sorted(self.sentinels, key=lambda each: each is not sentinel)
                return address
        raise self.errors.ConnectionError(f"No master found for {self.service_name!r}: {'; '.join(said)}")

    async def _ask(self, sentinel: DirectRoute) -> Address:
        link = await sentinel.connect()
        try:
            # SENTINEL MASTERS, which the libraries ask, names the old one until all replicas have followed.
            answer = await sentinel.ask(link, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.service_name)
            if answer is None:
                raise self.errors.ConnectionError("it does not know that name")
            if self._others > 0:
                state = await sentinel.ask(link, "SENTINEL", "MASTER", self.service_name)
                if int(state[state.index(b"num-other-sentinels") + 1]) < self._others:
                    raise self.errors.ConnectionError("it knows too few other sentinels")
        finally:
            link.transport.abort()
        return self._host or answer[0].decode(), int(answer[1])

    def give_up(self, sentinel: DirectRoute) -> None:
        """The others are asked before this one."""
        # A new list: this runs in two threads.
        self.sentinels = sorted(self.sentinels, key=lambda each: each is sentinel)

    # ---- news of another master ----

    async def watch(self) -> None:
        while self._live_session() is not None:
            sentinel = self.sentinels[0]
            try:
                await self._listen(sentinel)
            except Exception as error:
                self._failures += 1
                if self._failures == len(self.sentinels):
                    text = printable(sentinel.readable(f"{type(error).__name__}: {error}"))
                    log.warning("no sentinel announces a new primary: %s", text)
                self.give_up(sentinel)
                # Those that lost the same sentinel at once do not come to the next one at once.
                await sleep(jitter.uniform(0, PAUSE if self._failures < len(self.sentinels) else BEAT))

    def _live_session(self) -> Session | None:
        session: Session | None = self._session()
        return None if session is None or session._ended or session.loop.is_closed() else session

    async def _listen(self, sentinel: DirectRoute) -> None:
        """Subscribes. Whenever a channel is named, in the answer to that too, there may be another master."""
        link = await sentinel.connect()
        try:
            link.write(packed("SUBSCRIBE", *CHANNELS))
            silent = False  # has nothing come since the last PING?
            while self._live_session() is not None:
                try:
                    line = await asyncio.wait_for(link.reader.readline(), BEAT)
                except asyncio.TimeoutError:
                    if silent:
                        raise
                    silent = True
                    link.write(packed("PING"))
                    continue
                silent = False
                refused = line.startswith(b"-")  # no right to subscribe: the master is asked for every BEAT
                if refused or line.rstrip() in CHANNELS:
                    await self._compare(sentinel)
                if refused or not line:
                    raise ConnectionError(line.decode(errors="replace").strip() or "connection closed")
                self._failures = 0
        finally:
            link.transport.abort()

    async def _compare(self, sentinel: DirectRoute) -> None:
        """Asks for the master. Another one than the session has is news, unless somebody has just left it."""
        address = await self._ask(sentinel)  # the others may not know yet
        session, now = self._live_session(), time.monotonic()
        known = self._switch is not None and now < self._known_at and address in self._switch
        if session is not None and self.address != address and not known:
            self._switch, self._known_at = (self.address, address), now + SPREAD
            session.loop.call_soon_threadsafe(session.move)

    async def dial(self, session: Session) -> Link:
        """Remembers for a while what the session writes: see `_release_again`."""
        link = await self.connect()
        # Before the server has answered a lock, too, another one may be announced.
        self._session, self.address = weakref.ref(session), link.address

        def write_and_note(data: bytes) -> None:
            written, now = self._written, time.monotonic()
            while written and written[0][0] < now - HEARD:
                written.popleft()
            written.append((now, data))
            link.write(data)

        return link._replace(write=write_and_note)

    async def greet(self, link: Link) -> None:
        """Sentinel may name a server that is no master, or not yet, or no more."""
        if b"master" not in await self.ask(link, "HELLO", 2):
            raise self.errors.ConnectionError("Sentinel named a server that is a replica")
        if self.address not in (None, link.address):
            await self._release_again(link)

    async def _release_again(self, link: Link) -> None:
        """Releases on a new master what was released on the former one in its last seconds.

        This harms nobody: no token is used again after its release.
        """
        commands = [command for _, data in tuple(self._written) for command in split(data)]
        left = {value: command for command in commands if (value := command.released)}
        names = {command.name for command in left.values()}
        holders = await ask(link, [("GET", name) for name in names], self.reply_timeout)
        await ask(link, [left[holder] for holder in holders if holder in left], self.reply_timeout)
