"""Notice tasks of the package that are still pending when their event loop closes.

Python warns of such a task only when it is collected, which is usually during a later test.
"""

import asyncio
import weakref


class LeftTasks:
    """Watches only loops that have had `shutdown_asyncgens()`, because some tests abandon a loop on purpose."""

    def __init__(self):
        self.names = []  # of the tasks' coroutines
        self._shut_down = weakref.WeakSet()

    def watch(self, loop_class, patch):
        shutdown_asyncgens, close = loop_class.shutdown_asyncgens, loop_class.close

        def note_and_shut_down(loop):
            self._shut_down.add(loop)
            return shutdown_asyncgens(loop)

        def check_and_close(loop):
            if loop in self._shut_down and not loop.is_closed():
                self.names.extend(_pending_coroutines(loop))
            close(loop)

        patch.setattr(loop_class, "shutdown_asyncgens", note_and_shut_down)
        patch.setattr(loop_class, "close", check_and_close)


def _pending_coroutines(loop):
    for task in asyncio.all_tasks(loop):
        frame = getattr(task.get_coro(), "cr_frame", None)
        if frame is not None and frame.f_globals.get("__name__", "").startswith("aioredlock_c"):
            yield frame.f_code.co_name
