"""Find the processes of the command in /proc. Except on Linux, nothing is found.

Only the wrapper's relatives are read, so the cost does not depend on what else runs on the host.
"""

from __future__ import annotations

import os
import signal
import sys
from collections import deque
from collections.abc import Set
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

if sys.platform == "win32":
    raise ImportError("Windows has no process groups")

MAX_PROCESSES = 10_000  # in one walk, which a command that keeps forking could otherwise prolong for ever
_PR_SET_CHILD_SUBREAPER = 36
_INVISIBLE = FileNotFoundError, ProcessLookupError, PermissionError  # the process has ended, or is hidden


class Process(NamedTuple):
    """A process. `stopped_by` is None unless it is suspended, and 0 if the signal is unknown."""

    pid: int
    parent: int
    group: int
    session: int
    is_zombie: bool
    stopped_by: int | None
    handles_sigttin: bool


class Root(NamedTuple):
    """The wrapper, as the process that adopts the command's orphans.

    Attributes:
        pid: The wrapper's process ID, or None if the wrapper cannot adopt orphans or list its children.
        foreign: The groups that are not part of the command, although the wrapper may have children in them.
    """

    pid: int | None
    foreign: frozenset[int]

    def without(self, group: int) -> Root:
        """Return a copy with one more foreign group."""
        return Root(self.pid, self.foreign | {group})


@dataclass
class Findings:
    """The result of one walk.

    Attributes:
        members: The running processes of the known groups, and of other groups in the wrapper's session.
        orphaned: The groups of those members that are children of the wrapper.
        attached: The groups in other sessions that descend from a running member.
        zombies: The groups of members that have ended, but whose parent has not collected them.
        is_complete: False if a running member may have been missed.
    """

    members: list[Process] = field(default_factory=list)
    orphaned: set[int] = field(default_factory=set)
    attached: set[int] = field(default_factory=set)
    zombies: set[int] = field(default_factory=set)
    is_complete: bool = False


def adopt_orphans() -> Root:
    """Make this process the parent of its descendants' orphans, so that a walk finds them. Call this before forking."""
    pid = None
    if os.path.exists(f"/proc/self/task/{os.getpid()}/children"):
        with suppress(ImportError, OSError, AttributeError):  # Python can be built without ctypes
            import ctypes

            if ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0:
                pid = os.getpid()
    # After `helper & exec aioredlock-c run ...`, this process already has a child.
    inherited = filter(None, map(_read_process, _children(os.getpid())))
    return Root(pid, frozenset({os.getpgrp(), *(each.group for each in inherited)}))


def walk(root: Root, groups: Set[int], pids: Set[int]) -> Findings:
    """Read the descendants of the wrapper, and those of `pids` that are in one of the known `groups`."""
    found, session = Findings(), os.getsid(0)
    with suppress(OSError):  # such as a lack of file descriptors
        adopted = _adopted_by(root)
        # The second item says whether the process was reached through a parent that belongs to the command.
        queue = deque((pid, False) for pid in adopted | pids)
        seen: set[int] = set()
        while queue and len(seen) < MAX_PROCESSES:
            pid, has_parent = queue.popleft()
            if pid in seen or (process := _read_process(pid)) is None or process.group in root.foreign:
                continue
            if process.group in groups or (process.session == session and (has_parent or pid in adopted)):
                if process.is_zombie:
                    found.zombies.add(process.group)
                else:
                    found.members.append(process)
                    if pid in adopted:
                        found.orphaned.add(process.group)
            elif has_parent:
                found.attached.add(process.group)
            else:
                continue  # a daemon, or another process that has been given a former member's ID
            seen.add(pid)
            queue.extend((child, True) for child in _children(pid))
        # A process can fork and exit before its turn. The wrapper then has a new child.
        found.is_complete = not queue and _adopted_by(root) <= adopted
    return found


def neighbours() -> tuple[bool, list[Process]]:
    """Return whether a calling script or program is in the wrapper's group, and the other commands in that group."""
    group, ancestors, relatives = os.getpgrp(), set[int](), set[int]()
    process = _read_process(os.getpid())
    while process is not None and process.group == group:
        ancestors.add(process.pid)
        relatives |= _children(process.parent)
        process = _read_process(process.parent)
    others = filter(None, map(_read_process, relatives - ancestors))
    return len(ancestors) > 1, [each for each in others if each.group == group and not each.is_zombie]


def _adopted_by(root: Root) -> set[int]:
    # Once the wrapper has been killed, it is no longer the guard's parent, and its ID can be reused.
    return _children(root.pid) if root.pid is not None and root.pid in (os.getpid(), os.getppid()) else set()


def _children(pid: int) -> set[int]:
    children: set[int] = set()
    with suppress(*_INVISIBLE):
        for thread in os.listdir(f"/proc/{pid}/task"):
            children.update(map(int, _read(f"/proc/{pid}/task/{thread}/children").split()))
    return children


def _read_process(pid: int) -> Process | None:
    # The indexes are the field numbers of proc_pid_stat(5), minus 3.
    if not (fields := _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()):
        return None
    if int(fields[2]) < 0:  # its parent has collected it during the read, so it has no group any more
        return None
    # A process whose main thread has exited has the state Z while its other threads still run.
    is_zombie = fields[0] == b"Z" and int(fields[17]) <= 1
    # The field exit_code holds the signal until the parent has asked for it. Older kernels leave it at 0.
    stopped_by = (int(fields[49]) if len(fields) > 49 else 0) if fields[0] == b"T" else None
    handles_sigttin = bool(int(fields[31]) >> (signal.SIGTTIN - 1) & 1)
    return Process(
        pid, int(fields[1]), int(fields[2]), int(fields[3]), is_zombie, stopped_by, handles_sigttin
    )


def _read(path: str) -> bytes:
    with suppress(*_INVISIBLE), open(path, "rb", buffering=0) as file:
        return file.read()
    return b""
