"""A task that is destroyed inside `async with`, at a moment that the test chooses."""

import asyncio
import gc
import sys
import weakref


class ForgottenTask:
    """Has the only reference to a pending task. The task is in no cycle, so it can end during a collection too."""

    def __init__(self, task):
        self._task = task

    @classmethod
    async def inside(cls, manager):
        """Start a task, and return once it waits inside `async with manager`."""
        entered, never = asyncio.Event(), asyncio.Future()

        async def wait_inside():
            async with manager:
                entered.set()
                await never

        task = asyncio.create_task(wait_inside())
        task._log_destroy_pending = False
        await entered.wait()
        [(wake_task, _)] = never._callbacks
        never.remove_done_callback(wake_task)
        return cls(task)

    @property
    def is_destroyed(self):
        return self._task is None

    def destroy(self):
        """Drop the task. Its block begins to exit, and Python's complaint about the `await` in there is ignored."""
        hook, reference = sys.unraisablehook, weakref.ref(self._task)
        sys.unraisablehook = lambda raised: "ignored GeneratorExit" in str(raised.exc_value) or hook(raised)
        self._task = None
        gc.collect()  # a suspended exit may be left in a cycle
        sys.unraisablehook = hook
        assert reference() is None

    def destroyed_before(self, function):
        """Return a replacement for `function` that first destroys the task, as a collection at its start would."""

        def replacement(*arguments):
            if not self.is_destroyed:
                self.destroy()
            return function(*arguments)

        return replacement
