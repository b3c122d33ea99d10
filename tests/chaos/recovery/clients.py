"""The kinds of client in a round, their settings, and the hash tags of their locks."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass, replace

from contract.subjects import ALL, Subject
from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot

HABITS = ("busy", "holding", "idle", "unused", "late")  # README.md describes them
RESTRICTED_USER = "no-channels"
ADVISED_TIMEOUTS = {"socket_timeout": 2, "socket_connect_timeout": 2}

Address = tuple[str, int]


@dataclass(frozen=True)
class Settings:
    """The settings with which a client connects. With a `service`, the addresses are those of sentinels."""

    addresses: list[Address]
    service: str
    password: str | None
    is_advised: bool

    def new_client(self, library, **credentials):
        """Return a client of `redis` or `redis.asyncio`."""
        common = {"password": self.password, **ADVISED_TIMEOUTS} if self.is_advised else {}
        options = common | credentials
        if self.service:
            return library.Sentinel(self.addresses, sentinel_kwargs=common).master_for(
                self.service, **options
            )
        if self.is_advised:
            [(host, port)] = self.addresses
            return library.RedisCluster(host=host, port=port, dynamic_startup_nodes=False, **options)
        nodes = [library.cluster.ClusterNode(*address) for address in self.addresses]
        return library.RedisCluster(startup_nodes=nodes, **options)


@dataclass(frozen=True)
class Profile:
    """What distinguishes one client from the others."""

    habit: str
    threaded: bool
    protected: bool
    channels: bool = True

    def __str__(self) -> str:
        form = "threads" if self.threaded else "tasks"
        return f"{self.habit}-{form}{'-protected' * self.protected}{'-no-channels' * (not self.channels)}"

    @property
    def subjects(self) -> list[Subject]:
        """Every lock type that the client can use. A ReadWriteLock cannot be protected."""
        return [each for each in ALL if each.threaded == self.threaded and not (self.protected and each.side)]


def draw_profiles(rng: random.Random) -> list[Profile]:
    """Return every combination of habit, form and protection. One client of each habit may use no channels."""
    profiles = []
    for habit in HABITS:
        group = [Profile(habit, *flags) for flags in itertools.product((False, True), repeat=2)]
        restricted = rng.choice(group)
        profiles += [replace(each, channels=each is not restricted) for each in group]
    return profiles


def initial_slots(shard: int, shards: int) -> range:
    return range(REDIS_CLUSTER_HASH_SLOTS * shard // shards, REDIS_CLUSTER_HASH_SLOTS * (shard + 1) // shards)


def tags_of(shard: int, shards: int) -> list[str]:
    """Return a hash tag near each end of a shard's initial slots, so that both parts of a split shard have one."""
    slots = initial_slots(shard, shards)
    return [
        next(f"{{{number}}}" for number in itertools.count() if key_slot(b"%d" % number) in part)
        for part in (slots[100:1000], slots[-1000:-100])
    ]
