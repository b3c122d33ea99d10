"""The checkers of chaos/claims.py accept correct records and reject each kind of violation."""

import json

import pytest
from chaos.claims import LEASE, SUBJECTS, check_claims, check_coverage, read_claims
from chaos.controller import Setup, subjects_of, workers_for
from chaos.records import FaultRecord
from chaos.releases import CURRENT, MIXED_RELEASES, Version, built_releases


def claims(*holds):
    """Each hold is a kind, its one-letter keys, its start, and the times of further events."""
    events = []
    for hold, (kind, keys, begin, later) in enumerate(holds):
        events += [("entered", hold, begin, f"{kind}-tasks", list(keys))]
        events += [(event, hold, at) for event, at in later.items()]
    return read_claims(map(json.dumps, events))


@pytest.mark.parametrize(
    ("holders", "rules"),
    [
        (["lock a", "rlock b"], []),
        (["decorator a", "rlock a"], ["exclusion"]),
        (["multi abc", "multi def"], []),
        (["multi abc", "lock c"], ["all keys"]),
        (["small_semaphore a"] * 2, []),
        (["small_semaphore a"] * 3, ["limit"]),
        (["read a"] * 3, []),
        (["read a", "write a"], ["readers and writers"]),
        (["write a", "read a"], ["readers and writers"]),
        (["write a", "write a"], ["readers and writers"]),
    ],
)
def test_simultaneous_holders(holders, rules):
    found = claims(*((*holder.split(), 1, {"valid": 2}) for holder in holders))
    assert [violation.partition(":")[0] for violation in check_claims(found, [])] == rules


@pytest.mark.parametrize(
    ("first", "overlaps"),
    [
        ({"valid": 4, "left": 2}, False),
        ({"valid": 2, "left": 4}, False),
        ({"left": 4}, False),
        ({"valid": 4}, True),
    ],
)
def test_a_claim_ends_with_its_block_or_its_lease(first, overlaps):
    assert bool(check_claims(claims(("lock", "a", 1, first), ("lock", "a", 3, {"valid": 5})), [])) == overlaps


@pytest.mark.parametrize(
    ("kind", "at", "excused"),
    [
        ("restart_empty", 4.5, True),
        ("restart_empty", 4.9 - LEASE, False),
        ("restart_empty", 6, False),
        ("restart", 4.5, False),
    ],
)
def test_only_a_recent_empty_restart_excuses_an_overlap(kind, at, excused):
    found = claims(("lock", "a", 1, {"valid": 9}), ("lock", "a", 5, {"valid": 9}))
    assert (check_claims(found, [FaultRecord(kind, at, at)]) == []) == excused


def test_every_subject_must_be_held():
    assert len(check_coverage(claims(("lock", "a", 1, {"valid": 2})))) == len(SUBJECTS) - 1


def test_a_release_must_hold_the_subjects_that_it_has():
    assert subjects_of(Version("4da7380")) == subjects_of(CURRENT) == SUBJECTS
    subjects = subjects_of(Version("6e18bed"))
    assert {subject.export for subject in subjects} == {"Lock", "Semaphore"}
    assert len(check_coverage(claims(("lock", "a", 1, {"valid": 2})), subjects)) == len(subjects) - 1


def test_each_release_has_a_worker_and_the_checkout_has_one_on_each_event_loop():
    setup = Setup(1, "safe", 1.0, "redis", versions=(CURRENT, *map(Version, MIXED_RELEASES)))
    workers = range(workers_for(setup.versions))
    assert set(map(setup.version_of, workers)) == set(setup.versions)
    assert {worker % 2 for worker in workers if setup.version_of(worker) == CURRENT} == {0, 1}


def test_only_releases_before_0_6_may_lose_a_lock_while_they_keep_the_gil():
    excused = [each.commit for each in (CURRENT, *map(Version, MIXED_RELEASES)) if not each.can_rescue]
    assert excused == ["6e18bed", "4da7380", "ac6de78", "d0a662c"]


def test_a_release_outside_the_history_is_skipped(capsys):
    with built_releases(["0" * 40]) as releases:
        assert releases == []
    assert "was skipped" in capsys.readouterr().out
