"""Acquire a permit of a large semaphore, through the event loop's broker."""

from __future__ import annotations

from ..._clients.errors import cause_of, reword, with_message
from ..._compat import clock
from ..._holds.key import KeyHold
from ..._options import ONE_ATTEMPT, WaitLimit, WaitPolicy
from ..._session.protection import is_protected
from ..._session.silence import wait_for_reply
from ..._session.stats import Tally
from ..deadline import Deadline
from .broker import BOARD_TICK, Broker, broker_of
from .hold import PermitHold
from .permits import Cursor, Permits
from .requests import FinishedError, Refusal, Request


async def acquire_through_broker(permits: Permits, cursor: Cursor, wait: WaitPolicy) -> KeyHold | None:
    """Like `AnyOf.acquire`."""
    deadline, tally = Deadline(wait), Tally(permits.client)
    request = Request(permits, cursor, blocking=wait.limit is not WaitLimit.ONE_ATTEMPT)
    try:
        hold = await _request(broker_of(permits), request, deadline)
        if hold is None:
            tally.end("given_up")
        else:
            cursor.index = hold.number - 1
            hold.adopt_wait(wait)  # it may have been acquired in a single attempt
        return hold
    finally:
        tally.end()  # the engine counts the hold


async def _request(broker: Broker, request: Request, deadline: Deadline) -> PermitHold | None:
    try:
        await _wait_for_outcome(broker, request, deadline)
        outcome = request.outcome or broker.error or Refusal.FULL
    except BaseException:
        if isinstance(request.outcome, KeyHold):
            request.outcome.abandon()
        raise
    finally:
        broker.withdraw(request)
    if isinstance(outcome, Exception):  # other callers may raise it too
        raise with_message(outcome, str(outcome)) from outcome.__cause__
    if outcome is not Refusal.FULL:
        return outcome
    await broker.flush()
    if not request.blocking and is_protected(request.permits.client):
        await _confirm_full(broker, request)
    return None


async def _confirm_full(broker: Broker, request: Request) -> None:
    """Raise the engine's error if the server grants no locks now. The board may then count waiters as holders."""
    bell = broker.new_bell(request)
    await bell.acquire(ONE_ATTEMPT)
    bell.abandon()


async def _wait_for_outcome(broker: Broker, request: Request, deadline: Deadline) -> None:
    """Return when the request has its outcome or the wait has ended."""
    await _ask(broker, request, deadline)
    while request.outcome is None and deadline.time_left() > 0:
        if not await _wait_for_bell(broker, request, deadline) or request.outcome is not None:
            return
        # The bell was free, so the server has lost the board. The delay prevents a busy loop if that recurs.
        request.answered.clear()
        await clock.wait(request.answered, BOARD_TICK)
        if request.outcome is None:
            await _ask(broker, request, deadline)


async def _ask(broker: Broker, request: Request, deadline: Deadline) -> None:
    """Submit the request and wait for the answer. Raises the client's error if the server is silent."""
    permits = request.permits
    deadline.ensure_open(permits.client, permits.name)
    broker.submit(request)
    await wait_for_reply(request.answered, deadline.reply_timeout(), broker.silent_for)
    if broker.error is None and broker.needs_answer(request) and (session := broker.awaited_session()):
        error = session.silence_error(broker.board.subject)
        if cause_of(error) == "no answer" and session._replicas:
            reword(error, f"{error}, and whether too few replicas are online for protect_locks()")
        raise error


async def _wait_for_bell(broker: Broker, request: Request, deadline: Deadline) -> bool:
    """Wait in the engine, which keeps the connection for offers, and handles the timeout, outages and `aclose()`.

    Returns:
        Whether the bell was acquired.
    """
    deadline.ensure_open(request.permits.client, request.permits.name)
    wait = deadline.rest()
    bell = request.bell = broker.new_bell(request)
    try:
        await bell.acquire(wait)
    except FinishedError:
        pass
    except Exception:
        # The server has just replied, so a missing reply in what little time was left does not mean an outage.
        too_short = wait.timeout < BOARD_TICK and bell.failure == "no answer"
        if request.outcome is None and not too_short:
            raise
    finally:
        request.bell = None
    if bell.acquired:
        broker.bell_acquired(request, bell)
    return bell.acquired
