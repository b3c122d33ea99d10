"""The parts of tests/chaos. Each checker must detect a planted bug, and must accept correct behaviour."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

import pytest
import redis.asyncio
from chaos import checkers
from chaos.controller import Setup, run_plan
from chaos.plan import PLANS, RATE, WORKERS, counts, make_plan, seed_of_commit
from chaos.proxy import HOST, ChaosProxy
from chaos.records import FaultRecord, Hold, read_holds, read_slow
from chaos.register import Register, answer
from support.proxy import Proxy
from support.servers import Server
from support.waiting import aeventually

from aioredlock_c import LockNotOwnedError, Redisson
from aioredlock_c._transport.resp import packed

NO_FAULTS = checkers.FaultHistory([], [])


def held(name: str, acquired_at: float, until: float, **more: Any) -> Hold:
    """Return a hold of the key "k", with its own token and a TTL of one second."""
    return replace(Hold(name, "k", f"token of {name}", 1.0, acquired_at, acquired_at - 0.1, until), **more)


# ---- the plan ----


@pytest.mark.parametrize("plan", PLANS)
def test_the_seed_determines_the_plan(plan: str) -> None:
    assert make_plan(7, plan, 25.0) == make_plan(7, plan, 25.0)
    assert make_plan(7, plan, 25.0) != make_plan(8, plan, 25.0)


@pytest.mark.parametrize("plan", PLANS)
def test_a_plan_has_every_kind_of_fault_in_order_and_within_its_time(plan: str) -> None:
    faults = make_plan(3, plan, 25.0)
    assert {fault.kind for fault in faults} == set(PLANS[plan])
    assert len(faults) == round(25.0 * RATE[plan])
    assert [fault.at for fault in faults] == sorted(fault.at for fault in faults)
    assert all(0 <= fault.at < 25.0 and -1 <= fault.worker < WORKERS for fault in faults)


def test_a_plan_may_be_of_one_kind() -> None:
    assert {fault.kind for fault in make_plan(3, "safe", 5.0, only="kill")} == {"kill"}


def test_faults_are_shared_out_by_weight() -> None:
    assert counts({"a": 70, "b": 29, "c": 1}, 100) == {"a": 70, "b": 29, "c": 1}
    assert counts({"a": 98, "b": 1, "c": 1}, 10) == {"a": 8, "b": 1, "c": 1}


def test_the_commit_gives_a_seed() -> None:
    assert seed_of_commit() == seed_of_commit() > 0


# ---- records ----


def lines(*events: tuple[Any, ...]) -> list[str]:
    return [json.dumps(event) for event in events]


def test_a_hold_is_read_from_its_events() -> None:
    [hold] = read_holds(
        lines(
            ("acquired", "1.0/2-3", 5.0, "k", "t", 1.0, 5.9),
            ("entered", "1.0/2-3", 5.1, 7),
            ("checked", "1.0/2-3", 5.2, True, 6.3),
            ("left", "1.0/2-3", 5.8),
            ("released", "1.0/2-3", 5.85),
        )
    )
    assert hold.released == 5.85
    assert (hold.key, hold.token, hold.number, hold.worker) == ("k", "t", 7, "1.0")
    assert (hold.entered, hold.until, hold.left, hold.renewed, hold.lost_at) == (5.1, 6.3, 5.8, True, None)


def test_events_without_an_acquisition_are_ignored() -> None:
    assert read_holds(lines(("lost", "1.0/2-3", 5.0))) == []


@pytest.mark.parametrize(
    ("more", "end"),
    [
        ({"left": 1.5}, 1.5),
        ({"left": 2.5}, 2.0),  # the lease was over
        ({"checks": [(1.2, True), (1.4, False)], "left": 1.6}, 1.4),
        ({"loss_reports": [1.3], "left": 1.6}, 1.3),
        ({"loss_reports": [1.7], "left": 1.6}, 1.6),  # reported at the release
        ({"checks": [(2.2, True)], "left": 2.5}, 2.2),  # considered valid beyond the lease's end
        ({}, 2.0),  # killed
    ],
)
def test_a_hold_ends_at_its_release_loss_or_expiry(more: dict[str, Any], end: float) -> None:
    assert held("a", 1.0, 2.0, **more).end == end


def test_a_delay_is_not_read_as_a_hold() -> None:
    slow = lines(("slow", "1.0", 5.0, 5.5))
    assert read_slow(slow) == [FaultRecord("slow", 5.0, 5.5, "1.0")]
    assert read_holds(slow) == []


# ---- the register ----


def entering(register: Register, name: str, at: float, until: float, time: float | None = None) -> int:
    return register.enter("k", name, f"token of {name}", 1.0, at, until, at if time is None else time)


def writing(register: Register, name: str, number: int, checked_at: float, until: float, time: float) -> bool:
    return register.write("k", name, f"token of {name}", number, checked_at, until, time)


def flagged(register: Register) -> list[str]:
    return [flag["what"] for flag in register.report()["flags"]]


def test_register_issues_increasing_numbers_and_accepts_the_holder() -> None:
    register = Register()
    assert entering(register, "a", 1.0, 2.0) == 1
    assert writing(register, "a", 1, 1.1, 2.0, 1.2)
    register.leave("k", "a")
    assert entering(register, "b", 1.5, 2.5) == 2
    assert flagged(register) == []
    assert register.report()["journal"] == [("k", "a", 1, 1.2)]


def test_register_flags_an_entry_while_occupied() -> None:
    register = Register()
    entering(register, "a", 1.0, 2.0)
    entering(register, "b", 1.5, 2.5)
    assert flagged(register) == ["entered while occupied"]
    [violation] = checkers.check_register(register.report(), NO_FAULTS)
    assert "a and b at k" in violation


def test_register_admits_a_holder_after_the_previous_lease_has_expired() -> None:
    register = Register()
    entering(register, "a", 1.0, 2.0)
    assert entering(register, "b", 2.0, 3.0) == 2
    assert flagged(register) == []


def test_register_learns_of_a_renewal_from_a_write() -> None:
    register = Register()
    entering(register, "a", 1.0, 2.0)
    assert writing(register, "a", 1, 1.4, 2.3, 1.5)
    entering(register, "b", 2.2, 3.0)
    assert flagged(register) == ["entered while occupied"]


def test_register_flags_an_outdated_write_under_a_valid_lease() -> None:
    register = Register()
    entering(register, "a", 1.0, 2.0)
    register.leave("k", "a")
    entering(register, "b", 1.5, 2.5)
    assert not writing(register, "a", 1, 1.6, 2.0, 1.7)
    assert flagged(register) == ["write refused under a valid lease"]


def test_a_local_hand_off_keeps_its_number_and_is_refused_after_a_higher_one() -> None:
    register = Register()
    entering(register, "a", 1.0, 2.0)
    register.leave("k", "a")
    assert register.enter("k", "a2", "token of a", 1.0, 1.2, 2.0, 1.2) == 1
    register.leave("k", "a2")
    assert entering(register, "b", 1.3, 2.3) == 2
    assert register.enter("k", "a3", "token of a", 1.0, 1.4, 2.0, 1.4) == 0
    assert flagged(register) == ["entry refused under a valid lease"]
    assert not register.write("k", "a2", "token of a", 1, 1.25, 2.0, 1.4)


def test_a_delayed_write_is_refused_without_a_violation() -> None:
    register = Register()
    entering(register, "a", 1.0, 2.0)
    entering(register, "b", 2.1, 3.0)
    assert not writing(register, "a", 1, 1.9, 2.0, 2.2)
    assert not writing(register, "b", 2, 2.9, 3.0, 3.1)  # there is no successor, but the lease has expired
    assert flagged(register) == []


def test_a_write_or_an_entry_after_leaving_is_refused() -> None:
    register = Register()
    assert entering(register, "a", 1.0, 2.0, time=2.5) == 0  # its process was stopped before it entered
    entering(register, "b", 2.6, 3.6)
    register.leave("k", "b")
    assert not writing(register, "b", 1, 2.7, 3.6, 2.8)
    assert register.inside(2.8) == []


def test_the_first_holder_of_a_key_can_leave_after_it_was_refused() -> None:
    register = Register()
    assert entering(register, "a", 1.0, 2.0, time=2.5) == 0
    register.leave("k", "a")
    assert register.inside(2.6) == []


def test_register_executes_requests() -> None:
    register = Register()
    assert answer(register, ["enter", "k", "a", "t", 1.0, 1.0, 2.0], 1.1) == 1
    assert answer(register, ["inside"], 1.2) == register.inside(1.2) != []
    assert answer(register, ["write", "k", "a", "t", 1, 1.2, 2.0], 1.3) is True
    answer(register, ["leave", "k", "a"], 1.4)
    assert answer(register, ["inside"], 1.5) == []


def test_only_a_key_that_the_server_lost_excuses_a_second_holder() -> None:
    register = Register()
    entering(register, "a", 1.0, 2.0)
    entering(register, "b", 1.5, 2.5)
    holds = [held("a", 1.0, 2.0), held("b", 1.5, 2.5)]

    def violations(*faults: FaultRecord) -> int:
        return len(checkers.check_register(register.report(), checkers.FaultHistory(list(faults), holds)))

    assert violations(FaultRecord("delete", 1.3, 1.4, token="token of a")) == 0
    assert violations(FaultRecord("delete", 1.3, 1.4, token="token of b")) == 0
    assert violations(FaultRecord("delete", 1.3, 1.4, token="token of c")) == 1
    assert violations(FaultRecord("delete", 1.6, 1.7, token="token of a")) == 1  # only later
    assert violations(FaultRecord("restart_empty", 1.2, 1.4)) == 0
    assert violations(FaultRecord("restart_empty", 0.7, 0.8)) == 1  # before
    assert violations(FaultRecord("stop_beyond", 1.1, 1.4, worker="a")) == 1


def test_a_stale_write_that_was_accepted_is_found() -> None:
    holds = [held("a", 1.0, 2.0, entered=1.1, number=1), held("b", 2.1, 3.0, entered=2.2, number=2)]
    assert checkers.check_stale_writes({"journal": [("k", "a", 1, 2.15), ("k", "b", 2, 2.3)]}, holds) == []
    [violation] = checkers.check_stale_writes({"journal": [("k", "a", 1, 2.25)]}, holds)
    assert "a at k, number 1" in violation


# ---- overlapping holds ----


def test_intervals_that_touch_do_not_overlap() -> None:
    holds = [
        held("a", 1.0, 2.0, left=1.5),
        held("b", 1.5, 2.5, left=2.5),
        replace(held("c", 1.2, 2), key="l"),
    ]
    assert checkers.check_overlaps(holds, NO_FAULTS) == []


@pytest.mark.parametrize(
    "first",
    [
        held("a", 1.0, 2.0, left=1.6),
        held("a", 1.0, 1.6),
        held("a", 1.0, 1.3, checks=[(1.6, True)], left=1.7),
    ],
)
def test_an_overlap_is_found_whatever_ends_the_first_interval(first: Hold) -> None:
    [violation] = checkers.check_overlaps([held("b", 1.5, 2.5), first], NO_FAULTS)
    assert violation.startswith("intervals: k: a until 1.6")
    excuse = checkers.FaultHistory([FaultRecord("delete", 1.4, 1.4, token=first.token)], [first])
    assert checkers.check_overlaps([held("b", 1.5, 2.5), first], excuse) == []


def test_an_overlap_with_a_hold_that_began_long_before_is_found() -> None:
    holds = [held("a", 1.0, 9.0), held("b", 1.2, 1.3), held("c", 5.0, 6.0)]
    assert len(checkers.check_overlaps(holds, NO_FAULTS)) == 2


# ---- loss reports ----


def loss_violations(hold: Hold, *faults: FaultRecord, resent: Iterable[str] = ()) -> list[str]:
    slow = [fault for fault in faults if fault.kind == "slow"]
    return checkers.check_loss_reports(
        [hold], checkers.FaultHistory([f for f in faults if f not in slow], [hold], slow, resent)
    )


DELETED = FaultRecord("delete", 1.3, 1.31, token="token of a")
EMPTIED = FaultRecord("restart_empty", 1.3, 1.5)
SLOW = FaultRecord("slow", 1.4, 1.7, worker="a")
STOPPED = FaultRecord("stop_beyond", 1.3, 2.5, worker="a")


@pytest.mark.parametrize("fault", [DELETED, EMPTIED])
def test_a_removed_key_must_be_reported_by_the_next_renewal(fault: FaultRecord) -> None:
    late = 1.5 + 1 / 3 + checkers.SLACK + 0.1
    assert loss_violations(held("a", 1.0, 2.0, loss_reports=[1.7], left=1.8), fault) == []
    assert (
        loss_violations(held("a", 1.0, 9.0, checks=[(late, True)], loss_reports=[late], left=late), fault)
        != []
    )
    assert loss_violations(held("a", 1.0, 9.0), fault) != []  # never
    assert (
        loss_violations(held("a", 1.0, 2.0, checks=[(1.7, False)], left=1.8), fault) != []
    )  # on_lost was not called


def test_a_loss_must_be_reported_after_a_local_hand_off_too() -> None:
    first = held("a", 1.0, 2.0, left=1.6)
    second = replace(held("b", 1.61, 2.0, checks=[(2.5, True)], left=2.6), token=first.token)
    assert (
        checkers.check_loss_reports([first, second], checkers.FaultHistory([EMPTIED], [first, second])) != []
    )
    second.token = "another"
    assert (
        checkers.check_loss_reports([first, second], checkers.FaultHistory([EMPTIED], [first, second])) == []
    )


def test_a_loss_that_the_release_finds_must_be_reported() -> None:
    assert loss_violations(held("a", 1.0, 2.0, left=1.4, loss_reports=[1.41]), DELETED) == []
    assert loss_violations(held("a", 1.0, 2.0, left=1.4), DELETED) != []


def test_a_resent_release_excuses_only_the_loss_that_it_would_have_found() -> None:
    hold = held("a", 1.0, 9.0, left=1.4)
    assert loss_violations(hold, DELETED, resent=[hold.token]) == []
    assert loss_violations(hold, DELETED, resent=["token of b"]) != []
    assert loss_violations(replace(hold, left=5.0), DELETED, resent=[hold.token]) != []  # a renewal was due
    assert loss_violations(replace(hold, checks=[(1.35, False)]), DELETED, resent=[hold.token]) != []


@pytest.mark.parametrize("fault", [EMPTIED, FaultRecord("migrate", 1.3, 1.5)])
def test_a_restart_or_migration_excuses_only_a_release_that_outlasts_its_lease(fault: FaultRecord) -> None:
    hold = held("a", 1.0, 2.0, left=1.4, released=2.01)
    assert loss_violations(hold, DELETED, fault) == []
    assert loss_violations(replace(hold, released=1.9), DELETED, fault) != []
    assert loss_violations(hold, DELETED, replace(fault, begin=-2.0, end=-1.0)) != []
    assert loss_violations(hold, DELETED, replace(fault, begin=3.0, end=4.0)) != []


def test_a_restart_gives_more_time_to_report_a_deleted_key() -> None:
    hold = held("a", 1.0, 2.5, loss_reports=[2.1], left=2.2)
    assert loss_violations(hold, DELETED) != []
    assert loss_violations(hold, DELETED, EMPTIED) == []
    assert loss_violations(hold, DELETED, replace(EMPTIED, begin=2.0, end=2.05)) != []


def test_a_delayed_process_gets_more_time_to_report_a_loss() -> None:
    hold = held("a/1", 1.0, 9.0, loss_reports=[1.3 + 1 / 3 + checkers.SLACK + 0.2], left=4.0)
    deleted = FaultRecord("delete", 1.3, 1.31, token="token of a/1")
    assert loss_violations(hold, deleted) != []
    assert loss_violations(hold, deleted, SLOW) == []
    assert loss_violations(hold, deleted, replace(SLOW, worker="")) == []
    assert loss_violations(hold, deleted, replace(SLOW, worker="b")) != []
    assert loss_violations(hold, deleted, replace(SLOW, begin=5.0, end=6.0)) != []


def test_an_expiry_during_a_suspension_must_be_reported_on_resuming() -> None:
    name = "a/1"
    assert (
        loss_violations(held(name, 1.0, 2.0, checks=[(2.51, False)], loss_reports=[2.52], left=2.6), STOPPED)
        == []
    )
    assert loss_violations(held(name, 1.0, 2.0, left=1.2), STOPPED) == []  # left before
    assert loss_violations(held(name, 1.0, 2.0, loss_reports=[1.2], left=2.6), STOPPED) == []  # lost before
    assert loss_violations(held(name, 1.4, 2.0, left=2.6), STOPPED) == []  # came after
    assert (
        loss_violations(held(name, 1.0, 2.0, checks=[(2.51, True)], loss_reports=[2.52], left=2.6), STOPPED)
        != []
    )
    assert loss_violations(held(name, 1.0, 2.0, left=2.6), STOPPED) != []
    assert (
        loss_violations(held(name, 1.0, 2.0, loss_reports=[2.5 + checkers.SLACK + 0.1], left=4.0), STOPPED)
        != []
    )


def test_a_loss_is_reported_once_and_is_final() -> None:
    assert loss_violations(held("a", 1.0, 2.0, loss_reports=[1.5], left=1.6)) == []
    assert loss_violations(held("a", 1.0, 2.0, loss_reports=[1.5, 1.55], left=1.6)) != []
    assert loss_violations(held("a", 1.0, 2.0, loss_reports=[1.5], checks=[(1.55, True)], left=1.6)) != []
    assert (
        loss_violations(
            held("a", 1.0, 2.0, checks=[(1.5, False), (1.55, True)], loss_reports=[1.6], left=1.7)
        )
        != []
    )


def test_a_lost_lease_must_not_go_to_another_task() -> None:
    first = held("a", 1.0, 2.0, loss_reports=[1.5], left=1.6)
    second = replace(held("b", 1.61, 2.0, left=1.7), token=first.token)
    assert checkers.check_loss_reports([first, second], NO_FAULTS) != []
    second.acquired_at = 1.4
    assert checkers.check_loss_reports([first, second], NO_FAULTS) == []


def test_a_loss_before_the_end_of_the_lease_is_found() -> None:
    assert (
        checkers.check_early_losses([held("a", 1.0, 2.0, loss_reports=[2.0]), held("b", 1.0, 2.0, left=1.5)])
        == []
    )
    assert checkers.check_early_losses([held("a", 1.0, 2.0, loss_reports=[1.9])]) != []
    assert checkers.check_early_losses([held("a", 1.0, 2.0, checks=[(1.9, False)])]) != []


@pytest.mark.parametrize(
    ("can_rescue", "fault", "reported"),
    [(True, "keep_gil", True), (True, "cut", False), (False, "keep_gil", False)],
)
def test_a_kept_gil_excuses_only_a_release_that_cannot_rescue(
    can_rescue: bool, fault: str, reported: bool
) -> None:
    holds = read_holds(
        lines(
            ("acquired", "1.0/a", 1.0, "k", "t", 1.0, 2.0),
            ("kept_gil", "1.0/a", 1.5, 3.5, can_rescue),
            ("checked", "1.0/a", 3.6, False, 0.0),
        )
    )
    faults = checkers.FaultHistory(
        [FaultRecord(fault, 1.4, 1.4, "1.0")], holds, [FaultRecord("slow", 1.5, 3.5, "1.0")]
    )
    assert bool(checkers.check_watchdog(holds, faults)) == reported


def test_a_loss_during_a_blocked_loop_is_found_unless_another_fault_explains_it() -> None:
    hold = held("1.0/a", 1.0, 2.0, blocked=[(1.5, 3.5)], checks=[(1.4, True), (3.6, False)], left=3.7)

    def violations(*faults: FaultRecord, slow: Iterable[FaultRecord] = ()) -> int:
        return len(checkers.check_watchdog([hold], checkers.FaultHistory(list(faults), [hold], slow)))

    assert violations() == 1
    assert violations(FaultRecord("block", 1.4, 1.4, "1.0"), FaultRecord("cut", 2.0, 2.0, "2.0")) == 1
    assert violations(FaultRecord("cut", 2.0, 2.0, "1.0")) == 0
    assert violations(FaultRecord("cut", 2.0, 2.0, "1.1")) == 0  # a proxy serves all generations of a worker
    assert violations(FaultRecord("restart", 0.1, 0.2)) == 0
    assert violations(slow=[FaultRecord("slow", 1.5, 3.5, "1.0")]) == 1
    assert violations(slow=[FaultRecord("slow", 2.0, 2.3)]) == 1
    assert violations(slow=[FaultRecord("slow", 2.0, 2.9)]) == 0  # the proxies did not run
    hold.checks[1] = (3.6, True)
    assert violations() == 0


# ---- traffic ----


def test_a_run_with_too_little_activity_fails() -> None:
    plenty = [held(f"{i % 3}.0/{i}", float(i), i + 0.5, renewed=True) for i in range(40)]

    def few(holds: list[Hold], faults: int = 9) -> Counter[str]:
        found = checkers.check_traffic(holds, 2.0, 3, faults, 9)
        return Counter(violation.split(":")[1].strip() for violation in found)

    assert not few(plenty)
    assert few(plenty, faults=8) == {"faults": 1}
    assert few(plenty[:19])["acquisitions"] == 1
    assert few([replace(hold, hold="1.0/1") for hold in plenty]).keys() == {
        "processes that worked",
        "times a key went to another process",
    }
    assert few([replace(hold, renewed=False) for hold in plenty]) == {"leases renewed under work": 1}


# ---- the proxy ----


def through_proxy(test: Callable[[ChaosProxy, Any, Any], Any]) -> None:
    """Run a test with a connection that leads through a proxy to an echo server."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while chunk := await reader.read(100):
            writer.write(chunk)
        writer.close()

    async def main() -> None:
        target = await asyncio.start_server(echo, HOST, 0)
        proxy = ChaosProxy(HOST, target.sockets[0].getsockname()[1])
        await proxy.start()
        reader, writer = await asyncio.open_connection(HOST, proxy.port)
        writer.write(b"before")
        assert await reader.readexactly(6) == b"before"
        try:
            await asyncio.wait_for(test(proxy, reader, writer), 10)
        finally:
            writer.close()
            await proxy.stop()
            target.close()

    asyncio.run(main())


@pytest.mark.wall_clock
def test_proxy_delays() -> None:
    async def test(proxy: ChaosProxy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()
        fault = asyncio.ensure_future(proxy.delay(0.1, 0.1))
        await asyncio.sleep(0)
        began = loop.time()
        writer.write(b"late")
        assert await reader.readexactly(4) == b"late"
        assert loop.time() - began > 0.09
        assert await fault

    through_proxy(test)


@pytest.mark.wall_clock
def test_proxy_delays_the_first_reply_of_a_new_connection() -> None:
    async def test(proxy: ChaosProxy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        fault = asyncio.ensure_future(proxy.delay_logins(0.1, 0.1))
        with pytest.raises(ConnectionResetError):
            await reader.read(1)
        loop = asyncio.get_running_loop()
        began = loop.time()
        later, other = await asyncio.open_connection(HOST, proxy.port)
        other.write(b"login")
        assert await later.readexactly(5) == b"login"
        assert loop.time() - began > 0.09
        assert await fault
        other.close()

    through_proxy(test)


@pytest.mark.parametrize("mode", ["rst", "fin"])
def test_proxy_cuts_within_a_reply(mode: str) -> None:
    async def test(proxy: ChaosProxy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        fault = asyncio.ensure_future(proxy.cut(2, mode))
        await asyncio.sleep(0)
        writer.write(b"word")
        assert await reader.readexactly(2) == b"wo"
        if mode == "rst":
            with pytest.raises(ConnectionResetError):
                await reader.read()
        else:
            assert await reader.read() == b""
        assert await fault
        assert not await proxy.cut(-1, mode)  # no connection is left

    through_proxy(test)


@pytest.mark.parametrize("directions", [("up", "down"), ("up",), ("down",)])
@pytest.mark.wall_clock
def test_proxy_drops_data_in_each_direction_and_then_resets(directions: tuple[str, ...]) -> None:
    async def test(proxy: ChaosProxy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        fault = asyncio.ensure_future(proxy.swallow(directions, 0.1, "rst"))
        await asyncio.sleep(0)
        writer.write(b"lost")
        with pytest.raises(ConnectionResetError):
            assert await reader.read() == b""
        assert await fault

    through_proxy(test)


@pytest.mark.wall_clock
def test_a_connection_that_lost_data_stays_unresponsive() -> None:
    async def test(proxy: ChaosProxy, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        fault = asyncio.ensure_future(proxy.swallow(("down",), 0.05, "dead"))
        await asyncio.sleep(0)
        writer.write(b"lost")
        assert await fault
        writer.write(b"lost too")
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(reader.read(1), 0.1)

    through_proxy(test)


@pytest.mark.wall_clock
def test_a_delayed_request_reaches_the_server_after_a_disconnect() -> None:
    arrived = asyncio.Event()

    async def main() -> None:
        async def take(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if await reader.read(100) == b"late":
                arrived.set()
            writer.close()

        target = await asyncio.start_server(take, HOST, 0)
        proxy = ChaosProxy(HOST, target.sockets[0].getsockname()[1])
        await proxy.start()
        fault = asyncio.ensure_future(proxy.delay(0.2, 0.1))
        reader, writer = await asyncio.open_connection(HOST, proxy.port)
        writer.write(b"late")
        await asyncio.sleep(0.05)
        assert await proxy.cut(-1, "rst") and not arrived.is_set()
        await asyncio.wait_for(arrived.wait(), 5)
        await fault
        writer.close()
        await proxy.stop()
        target.close()

    asyncio.run(main())


@pytest.mark.parametrize("is_resent", [False, True])
def test_proxy_sees_a_release_twice_if_it_cannot_report_a_loss(
    any_server: Server, key: str, is_resent: bool
) -> None:
    async def main(upstream: Proxy) -> None:
        proxy = ChaosProxy(HOST, upstream.port, records_releases=True)
        await proxy.start()
        async with redis.asyncio.Redis(host=HOST, port=proxy.port) as client:
            lock = Redisson(client, key=key, ex=1000)
            async with lock:
                pass  # loads the script, so that the next release sends its digest
            assert await lock.acquire()
            token = lock.uuid()
            assert await client.delete(f"redisson:{key}")
            if is_resent:
                upstream.cut_at("LEAVE", keep=0)
                await lock.release()
            else:
                upstream.errors[len(upstream.requests)] = "NOSCRIPT No matching script"
                with pytest.raises(LockNotOwnedError):
                    await lock.release()
        await proxy.stop()
        assert len(upstream.of("LEAVE")) >= 3
        assert proxy.releases[token] == (2 if is_resent else 1)

    with Proxy(any_server.host, any_server.port) as upstream:
        asyncio.run(main(upstream))


def test_proxy_sees_a_release_that_is_sent_after_the_server_has_disconnected() -> None:
    async def main() -> None:
        target = await asyncio.start_server(lambda _, writer: writer.close(), HOST, 0)
        proxy = ChaosProxy(HOST, target.sockets[0].getsockname()[1], records_releases=True)
        await proxy.start()
        reader, writer = await asyncio.open_connection(HOST, proxy.port)
        assert await reader.read() == b""
        writer.write(packed("EVALSHA", "digest", 1, "redisson:k", "renewed:label", 1000))
        writer.write(packed("EVALSHA", "digest", 1, "redisson:k", "released:label"))
        await aeventually(lambda: "released" in proxy.releases)
        assert proxy.releases == {"released": 1}
        writer.close()
        await proxy.stop()
        target.close()

    asyncio.run(main())


# ---- planted faults in real processes ----


# Whether a fault hits a hold at the right moment is a matter of chance, so each case may need several seeds.
@pytest.mark.slow
@pytest.mark.exact
@pytest.mark.parametrize(
    ("planted_bug", "plan", "only", "caught_by", "not_caught_by"),
    [
        ("releases_early", "safe", "delay", {"register", "intervals"}, set()),
        ("overestimates_lease", "unsafe", "stop_beyond", {"register", "intervals"}, set()),
        ("hides_loss", "unsafe", "delete", {"loss"}, {"register", "intervals"}),
        ("has_no_watchdog", "safe", "block", {"watchdog"}, {"register", "intervals", "loss"}),
        ("has_no_watchdog", "safe", "keep_gil", {"rescue"}, {"register", "intervals", "loss"}),
    ],
)
@pytest.mark.wall_clock
def test_checkers_detect_a_planted_bug(
    any_server: Server, planted_bug: str, plan: str, only: str, caught_by: set[str], not_caught_by: set[str]
) -> None:
    caught: set[str] = set()
    for seed in range(10):
        setup = Setup(
            seed, plan, 2.0, any_server.kind, workers=3, tasks=5, keys=3, only=only, planted_bug=planted_bug
        )
        verdict = run_plan(setup)
        caught |= {violation.split(":")[0] for violation in verdict.violations}
        if caught_by <= caught:
            break
    assert caught_by <= caught, caught
    assert not caught & not_caught_by, caught


# In a full run, another fault is usually close enough to excuse a loss.
@pytest.mark.slow
@pytest.mark.exact
@pytest.mark.wall_clock
def test_holds_survive_if_a_kept_gil_is_the_only_fault(any_server: Server) -> None:
    verdict = run_plan(Setup(1, "safe", 2.0, any_server.kind, workers=3, tasks=5, keys=3, only="keep_gil"))
    assert any(hold.kept_gil and hold.can_rescue for hold in verdict.holds)
    assert [violation for violation in verdict.violations if not violation.startswith("traffic")] == []
