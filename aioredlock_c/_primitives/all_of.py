"""Acquire all of several mutexes, reentrantly: the algorithm of RLock and MultiLock."""

from __future__ import annotations

import functools
from collections.abc import Sequence

from .._options import WaitPolicy
from .hold_group import HoldGroup
from .inner_hold import InnerHold
from .mutex import Mutex
from .owners import Caller
from .steps import Steps, run_steps


async def acquire_all(mutexes: Sequence[Mutex], group: HoldGroup, caller: Caller, wait: WaitPolicy) -> bool:
    """An `Algorithm`, once `mutexes` is bound. Every process waits for keys in the same order, so none deadlocks."""
    by_key = {mutex.server_key: mutex for mutex in mutexes}
    missing = []
    for _, mutex in sorted(by_key.items()):
        hold = caller.holdings.find(mutex, "exclusive")
        if hold is None:
            missing.append(mutex)
        elif hold.remaining() == 0:
            raise hold.loss_error()
        else:
            group.add(hold)
    if not missing:
        return True
    holds = await run_steps(
        functools.partial(_take_in_order, missing, tuple(group.holds)), caller.owner, wait
    )
    if holds is None:
        return False
    for mutex, hold in zip(missing, holds, strict=True):
        group.add(hold)
        caller.holdings.add(mutex, "exclusive", hold)
    return True


async def _take_in_order(
    mutexes: Sequence[Mutex], reentered: Sequence[InnerHold], steps: Steps
) -> list[InnerHold]:
    # The first key alone: two callers that tried all keys at once could each get some, and both fail.
    holds = [await steps.take(InnerHold.of(mutexes[0], steps.owner))]
    holds += await steps.try_each(mutexes[1:])
    refused = next((index for index, hold in enumerate(holds) if not hold.acquired), None)
    older = list(reentered)
    if refused is not None:
        steps.release(holds[refused:])  # to keep a later key while waiting for an earlier one could deadlock
        for index in range(refused, len(mutexes)):
            holds[index] = await steps.take(InnerHold.of(mutexes[index], steps.owner))
        older += holds[:-1]
    if older:
        await steps.verify(older)  # one may have been deleted during the wait
    return holds
