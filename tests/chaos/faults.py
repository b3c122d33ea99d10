"""Inject each kind of fault into the workers, the connections or the server of a run."""

from __future__ import annotations

import asyncio
import random
import signal
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from chaos.clock import now
from chaos.fleet import Worker
from chaos.plan import Fault
from chaos.proxy import ChaosProxy
from chaos.records import FaultRecord
from chaos.register import RegisterClient
from chaos.server import ChaosServer
from chaos.topologies import ChaosCluster

MARGIN = 0.15  # seconds that must be left of each lease when a suspended process resumes
MIN_SUSPENSION = 0.03  # seconds; a shorter suspension does not count as a fault
MAX_ATTEMPTS = 40  # attempts to find a current holder


@dataclass
class Injector:
    """Injects and records faults. The method for each kind returns whether the fault had an effect."""

    workers: Sequence[Worker]
    proxies: Sequence[ChaosProxy]
    server: ChaosServer
    register: RegisterClient
    rng: random.Random
    records: list[FaultRecord] = field(default_factory=list)

    def __post_init__(self) -> None:
        # Only one fault at a time may suspend or kill a worker.
        self._busy = [asyncio.Lock() for _ in self.workers]
        self._register_lock = asyncio.Lock()

    async def inject(self, fault: Fault) -> None:
        """Inject one fault, wait until it is over, and record it."""
        methods: dict[str, Callable[[Fault, FaultRecord], Awaitable[bool]]] = {
            "delay": self._delay,
            "cut": self._cut,
            "black_hole": self._black_hole,
            "half_open": self._half_open,
            "dns_failure": self._dns_failure,
            "slow_login": self._slow_login,
            "stop": self._stop,
            "kill": self._kill,
            "restart": self._restart,
            "restart_empty": self._restart,
            "silence": self._silence,
            "migrate": self._migrate,
            "block": self._block,
            "keep_gil": self._block,
            "delete": self._delete,
            "stop_beyond": self._stop_beyond,
        }
        worker = self.workers[fault.worker].name if fault.worker >= 0 else ""
        record = FaultRecord(fault.kind, now(), 0.0, worker)
        record.hit = await methods[fault.kind](fault, record)
        record.end = record.end or now()
        self.records.append(record)

    def journal(self) -> list[FaultRecord]:
        """Return the faults that had an effect."""
        return [record for record in self.records if record.hit]

    async def _inside(self) -> list[dict[str, Any]]:
        """Ask the register for the current holders."""
        async with self._register_lock:
            inside: list[dict[str, Any]] = await self.register.ask("inside")
            return inside

    async def _held_by(self, worker: Worker) -> list[dict[str, Any]]:
        return [hold for hold in await self._inside() if hold["hold"].split("/")[0] == worker.name]

    # ---- connections ----

    async def _delay(self, fault: Fault, record: FaultRecord) -> bool:
        return await self.proxies[fault.worker].delay(fault.seconds, fault.amount)

    async def _cut(self, fault: Fault, record: FaultRecord) -> bool:
        return await self.proxies[fault.worker].cut(int(fault.amount), fault.mode)

    async def _black_hole(self, fault: Fault, record: FaultRecord) -> bool:
        return await self.proxies[fault.worker].swallow(("up", "down"), fault.seconds, fault.mode)

    async def _half_open(self, fault: Fault, record: FaultRecord) -> bool:
        direction, mode = fault.mode.split()
        return await self.proxies[fault.worker].swallow((direction,), fault.seconds, mode)

    async def _dns_failure(self, fault: Fault, record: FaultRecord) -> bool:
        self.workers[fault.worker].fail_dns(fault.seconds)
        await self.proxies[fault.worker].cut(-1, "rst")
        await asyncio.sleep(fault.seconds)
        return True

    async def _slow_login(self, fault: Fault, record: FaultRecord) -> bool:
        return await self.proxies[fault.worker].delay_logins(fault.seconds, fault.amount)

    # ---- processes ----

    async def _stop(self, fault: Fault, record: FaultRecord) -> bool:
        """Suspend a worker, and resume it before any of its leases expires."""
        worker = self.workers[fault.worker]
        async with self._busy[fault.worker]:
            record.begin, record.worker = now(), worker.name
            worker.signal(signal.SIGSTOP)
            try:
                ends = [hold["until"] for hold in await self._held_by(worker)]
                left = min(ends, default=now() + fault.seconds + MARGIN) - MARGIN - now()
                await asyncio.sleep(max(0.0, min(left, fault.seconds)))
            finally:
                worker.signal(signal.SIGCONT)
            return left >= MIN_SUSPENSION

    async def _kill(self, fault: Fault, record: FaultRecord) -> bool:
        async with self._busy[fault.worker]:
            self.workers[fault.worker].kill()
        return True

    async def _block(self, fault: Fault, record: FaultRecord) -> bool:
        async with self._busy[fault.worker]:
            self.workers[fault.worker].block(keep_gil=fault.kind == "keep_gil")
        return True

    async def _stop_beyond(self, fault: Fault, record: FaultRecord) -> bool:
        """Suspend a worker that holds a lock until all its leases have expired."""
        worker = self.workers[fault.worker]
        async with self._busy[fault.worker]:
            for _ in range(MAX_ATTEMPTS):
                record.begin, record.worker = now(), worker.name
                worker.signal(signal.SIGSTOP)
                try:
                    if held := await self._held_by(worker):
                        # The lease may have been renewed since the register last heard from the holder.
                        await asyncio.sleep(max(hold["ex"] for hold in held) + fault.seconds)
                        record.end = now()
                        return True
                finally:
                    worker.signal(signal.SIGCONT)
                await asyncio.sleep(0.03)
        return False

    # ---- the server ----

    async def _restart(self, fault: Fault, record: FaultRecord) -> bool:
        await self.server.restart(fault.seconds)
        return True

    async def _silence(self, fault: Fault, record: FaultRecord) -> bool:
        await self.server.silence(fault.seconds)
        return True

    async def _migrate(self, fault: Fault, record: FaultRecord) -> bool:
        assert isinstance(self.server, ChaosCluster)
        return await self.server.migrate(fault.seconds)

    async def _delete(self, fault: Fault, record: FaultRecord) -> bool:
        """Delete the key of a random current holder."""
        for _ in range(MAX_ATTEMPTS):
            inside = await self._inside()
            if inside:
                hold = self.rng.choice(inside)
                record.begin = now()
                token = await self.server.delete_key(hold["key"])
                record.end = now()
                if token is not None:
                    record.token = token
                    return True
            await asyncio.sleep(0.02)
        return False
