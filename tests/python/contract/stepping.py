"""Ways to divide a `with` statement into steps, and to act at one of them."""

import asyncio
import contextlib
import queue
import selectors
from concurrent.futures import ThreadPoolExecutor

from support.looped import HOST, reset
from support.proxy import reply_length

from aioredlock_c._io_thread.thread import io_thread
from contract.holder import finished, in_thread


class _HookedSelector(selectors.DefaultSelector):
    hook = None

    def select(self, timeout=None):
        has_acted = self.hook is not None and self.hook()
        return super().select(0 if has_acted else timeout)


class SteppingLoop(asyncio.SelectorEventLoop):
    """An event loop whose steps are its iterations."""

    def __init__(self):
        self._hooked = _HookedSelector()
        super().__init__(self._hooked)

    @contextlib.contextmanager
    def before_each_iteration(self, hook):
        """`hook` returns true if it has scheduled anything."""
        self._hooked.hook = hook
        try:
            yield
        finally:
            self._hooked.hook = None

    @classmethod
    def run(cls, main):
        with contextlib.closing(cls()) as loop:
            try:
                loop.run_until_complete(main)
            finally:
                loop.run_until_complete(loop.shutdown_asyncgens())


class SteppingProxy:
    """A proxy on the running loop whose steps are the commands, replies and pushes of all its connections.

    Attributes:
        before_message: A coroutine function that is awaited before each one is forwarded, or None.
        is_down: New connections are reset.
    """

    def __init__(self, target_port):
        self._target_port, self._clients = target_port, {}
        self.before_message, self.is_down = None, False

    async def __aenter__(self):
        self._listener = await asyncio.start_server(self._accept, HOST, 0)
        self.port = self._listener.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *error):
        self.is_down = True
        self._listener.close()
        self.disconnect()
        await asyncio.gather(*self._clients.values())

    def disconnect(self):
        for client in self._clients:
            if not client.is_closing():
                reset(client)

    def _accept(self, from_client, client):
        if self.is_down:
            reset(client)
        else:
            self._clients[client] = asyncio.ensure_future(self._serve(from_client, client))

    async def _serve(self, from_client, client):
        from_server, server = await asyncio.open_connection(HOST, self._target_port)
        await asyncio.gather(self._pump(from_client, server, client), self._pump(from_server, client, client))

    async def _pump(self, source, target, client):
        buffer = b""
        with contextlib.suppress(OSError):
            while chunk := await source.read(65536):
                buffer += chunk
                while (length := reply_length(buffer)) and not client.is_closing():
                    if self.before_message is not None:
                        await self.before_message()
                    if not client.is_closing():
                        target.write(buffer[:length])
                    buffer = buffer[length:]
        target.close()
        with contextlib.suppress(OSError):
            await target.wait_closed()


def take_down(proxy):
    proxy.is_down = True
    proxy.disconnect()


async def on_both_loops(function):
    """Await `function()` on the loop of the asyncio locks and, concurrently, on that of the synchronous ones."""
    other = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(function(), io_thread().loop))
    try:
        await function()
    finally:
        await finished(other)


class MainThread:
    """Moves a test's event loop to another thread, because only the main thread runs signal handlers."""

    def __init__(self):
        self._jobs = queue.SimpleQueue()

    def start(self, function):
        """Call a function on the main thread, and return its future."""
        return in_thread(function, start=self._jobs.put)

    def run(self, main):
        with ThreadPoolExecutor(1) as pool:
            outcome = pool.submit(asyncio.run, main)
            outcome.add_done_callback(lambda _: self._jobs.put(None))
            for job in iter(self._jobs.get, None):
                job()
            outcome.result()
