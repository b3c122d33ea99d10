"""The parts of `make recovery` that need no servers: the choice of rounds, the names, and the check of steadiness."""

import asyncio
import itertools
import math
import socket
from argparse import Namespace
from concurrent.futures import Future
from types import SimpleNamespace

import pytest
import redis
from chaos.recovery.__main__ import plan_rounds
from chaos.recovery.checks import check_steadiness
from chaos.recovery.clients import Profile
from chaos.recovery.names import Names
from chaos.recovery.plan import draw_plan
from chaos.recovery.remote import ClientError
from chaos.recovery.scenarios import SCENARIOS
from chaos.recovery.worker import Worker
from contract.subjects import Subject

KINDS = ["valkey", "redis", "redis6"]


def test_seeds_reach_every_shape_but_no_host_names_on_redis_6():
    plans = [draw_plan("cluster-crash", seed, KINDS) for seed in range(200)]
    assert len({plan.shape for plan in plans}) == 9
    assert {plan.kind for plan in plans if plan.shape.has_names} == {"valkey", "redis"}


def test_every_scenario_has_a_round_that_its_description_repeats():
    for name, seed in itertools.product(SCENARIOS, range(len(KINDS))):
        plan = draw_plan(name, seed, KINDS)
        assert draw_plan(name, seed, [plan.kind], str(plan.shape).split()) == plan


def test_without_namespaces_default_clients_run_and_the_rest_is_named(capsys):
    options = Namespace(only=["*"], server="redis", shape=[], seed=1, seeds=1)
    plans = list(plan_rounds(options, obstacle="no root"))
    assert not any(plan.shape.is_advised for plan in plans)
    skipped, output = set(SCENARIOS) - {plan.name for plan in plans}, capsys.readouterr().out
    assert skipped == {"cluster-new-addresses", "cluster-same-name", "sentinel-new-addresses"}
    assert all(text in output for text in (*skipped, "no root"))


def test_a_name_keeps_its_address_until_the_next_is_valid(tmp_path):
    names = Names(tmp_path)
    for host, valid_from in ("127.1.0.1", 0), ("127.1.0.2", 0), ("127.1.0.3", math.inf):
        names.publish("node.test", [host], valid_from)
    assert {info[4] for info in names.getaddrinfo("node.test", 6379)} == {("127.1.0.2", 6379)}


def test_other_names_are_not_resolved(tmp_path):
    with pytest.raises(socket.gaierror):
        Names(tmp_path).getaddrinfo("localhost", 6379)


def test_a_client_whose_every_twentieth_acquire_fails_is_stuck(tmp_path, monkeypatch):
    async def acquire(*_):
        if next(attempts) % 20 == 0:
            raise redis.ConnectionError("planted")

    async def run(method, *arguments):
        worker = Worker(Profile("idle", threaded=False, protected=False), ["{1}", "{2}"], "seed", tmp_path)
        await worker.create_client(SimpleNamespace(new_client=lambda library: None))
        return await getattr(worker, method)(*arguments)

    def call(*arguments):
        (future := Future()).set_result(asyncio.run(run(*arguments)))
        return future

    attempts = itertools.count(1)
    monkeypatch.setattr(Subject, "create", lambda *_, **options: None)
    monkeypatch.setattr(Subject, "acall", acquire)
    monkeypatch.setattr("chaos.recovery.worker.INTERVAL", 0)
    monkeypatch.setattr("chaos.recovery.worker.Log", lambda path: SimpleNamespace(add=lambda *_: None))
    with pytest.raises(ClientError, match=r"failed 12 of 240 acquires .* planted"):
        check_steadiness(SimpleNamespace(call=call))
