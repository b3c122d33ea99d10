"""Tasks and threads that a test directs, and the ways in which they enter a block."""

import asyncio
import contextlib
import contextvars
import gc
import queue
import threading

from support.forms import done

from contract.holder import finished, in_thread


class Actor:
    """One task or thread that runs one job after another, as a pool's worker does. It inherits no context."""

    def __init__(self, threaded):
        self.threaded = threaded
        self._jobs = queue.SimpleQueue() if threaded else asyncio.Queue()
        if threaded:
            self._worker = threading.Thread(target=self.serve, daemon=True)
            self._worker.start()
        else:
            self._worker = contextvars.Context().run(asyncio.ensure_future, self.aserve())

    def serve(self):
        """Run jobs until `leave()`. A job may call this again, to run the next ones inside its block."""
        while job := self._jobs.get():
            job()
            del job

    async def aserve(self):
        while job := await self._jobs.get():
            await job()
            del job

    def start(self, function, *arguments):
        """Return the future of a call. A task awaits the result if it is awaitable."""
        if self.threaded:
            return in_thread(function, *arguments, start=self._jobs.put)
        future = asyncio.get_running_loop().create_future()

        async def job():
            try:
                future.set_result(await done(function(*arguments)))
            except Exception as error:
                future.set_exception(error)

        self._jobs.put_nowait(job)
        return future

    async def run(self, function, *arguments):
        return await finished(self.start(function, *arguments))

    def leave(self):
        """Return from the innermost `serve()`."""
        self._jobs.put_nowait(None)

    async def end(self):
        self.leave()
        await finished(in_thread(self._worker.join) if self.threaded else self._worker)


async def on_new_actor(threaded, function, *arguments):
    """Run a call on a task or thread that ends afterwards."""
    actor = Actor(threaded)
    try:
        return await actor.run(function, *arguments)
    finally:
        await actor.end()


def use(lock):
    with lock:
        pass


async def ause(lock):
    async with lock:
        pass


@contextlib.contextmanager
def only_explicit_collections():
    """Let the test choose the thread that collects. New objects also stay in the youngest generation."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


# Each of these generators yields the handle, and then the result of every function that is sent to it.


def _generator(lock):
    with lock as result:
        while function := (yield result):
            result = function()


async def _async_generator(lock):
    async with lock as result:
        while function := (yield result):
            result = await done(function())


def _stack_in_generator(lock):
    with contextlib.ExitStack() as stack:
        (result,) = [stack.enter_context(each) for each in [lock]]
        while function := (yield result):
            result = function()


async def _stack_in_async_generator(lock):
    async with contextlib.AsyncExitStack() as stack:
        (result,) = [await stack.enter_async_context(each) for each in [lock]]
        while function := (yield result):
            result = await done(function())


def as_context_manager(lock, threaded):
    """Wrap a lock as a helper function or a framework's dependency does."""
    if threaded:
        return contextlib.contextmanager(_generator)(lock)
    return contextlib.asynccontextmanager(_async_generator)(lock)


class Block:
    """A block that one actor enters and any actor may end.

    Attributes:
        enter, end: Jobs for actors. The first returns the handle.
        resume: Runs a function inside the generator, or is None.
    """

    GENERATORS = ("generator", "stack in generator", "dependency")
    WAYS = (*GENERATORS, "stack")

    def __init__(self, way, lock, threaded):
        self.resume = None
        if way == "stack":
            stack = contextlib.ExitStack() if threaded else contextlib.AsyncExitStack()
            self.enter = (stack.enter_context if threaded else stack.enter_async_context, lock)
            self.end = (stack.close if threaded else stack.aclose,)
        elif way == "dependency":
            manager = as_context_manager(lock, threaded)
            self.enter = (manager.__enter__ if threaded else manager.__aenter__,)
            self.end = (manager.__exit__ if threaded else manager.__aexit__, None, None, None)
        else:
            functions = {
                "generator": (_async_generator, _generator),
                "stack in generator": (_stack_in_async_generator, _stack_in_generator),
            }
            generator = functions[way][threaded](lock)
            self.resume = generator.send if threaded else generator.asend
            self.enter, self.end = (self.resume, None), (next if threaded else anext, generator, None)
