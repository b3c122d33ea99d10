"""Clusters of one shard whose nodes share a port, as pods do, and host names that the test controls."""

import contextlib
import itertools
import signal
import socket
import sys

import pytest
import redis
import redis.asyncio

from support.clusters import OPTIONS, assign_slots, call
from support.servers import free_port, start_server
from support.sites import Clients
from support.waiting import HANG_TIMEOUT, eventually

SERVICE = "service.invalid"  # the name that clients are given
ADVISED = {"socket_timeout": 2, "socket_connect_timeout": 2, "dynamic_startup_nodes": False}


class Pods(Clients):
    """Nodes at loopback addresses of their own. `names` has the node to which each host name leads."""

    def __init__(self, kind, stack):
        self._kind, self._stack, self._port = kind, stack, free_port()
        self._hosts = map("127.0.0.{}".format, itertools.count(2))
        self.names, self.clients, self.password = {}, [], "sesame"

    async def connect(self, node, **options):
        self.names[SERVICE] = node
        self.clients = [
            each.RedisCluster(SERVICE, self._port, password=self.password, **options)
            for each in (redis.asyncio, redis)
        ]
        await self.clients[0].initialize()

    def _start(self, host=None, name=None, password=None):
        host, password = host or next(self._hosts), password or self.password
        options = f"--cluster-node-timeout 60000 --bind-source-addr {host} --masterauth {password}"
        options += f" --cluster-announce-ip {host}"  # a node without peers does not know its address
        if name is not None:
            options += f" --cluster-announce-hostname {name} --cluster-preferred-endpoint-type hostname"
        node = start_server(
            self._kind, *OPTIONS, *options.split(), address=(host, self._port), password=password
        )
        self._stack.callback(node.stop)
        if name is not None:
            self.names.setdefault(name, node)
        return node

    def found_cluster(self, **settings):
        """Return the only node of a new cluster."""
        node = self._start(**settings)
        assign_slots([node])
        eventually(lambda: "state:ok" in call(node, "CLUSTER INFO"), HANG_TIMEOUT)
        return node

    def add_replica(self, primary, **settings):
        """Return a new replica, once CLUSTER SLOTS shows it. For that, it must have reported receiving data."""
        node = self._start(**settings)
        call(node, "CLUSTER MEET", *primary.address)
        eventually(lambda: id_of(primary) in call(node, "CLUSTER NODES"), HANG_TIMEOUT)
        call(node, "CLUSTER REPLICATE", id_of(primary))
        eventually(lambda: "connected" in call(node, "ROLE"), HANG_TIMEOUT)
        call(primary, "SET", "data", "")
        eventually(lambda: id_of(node) in str(call(primary, "CLUSTER SLOTS")), HANG_TIMEOUT)
        return node


def id_of(node):
    return call(node, "CLUSTER MYID")


def forget(node, by):
    call(by, "CLUSTER FORGET", id_of(node))


def freeze(node):
    """Leave a node's address unresponsive, like that of a removed pod."""
    node.process.send_signal(signal.SIGSTOP)


def thaw(node):
    node.process.send_signal(signal.SIGCONT)


def promote(replica):
    call(replica, "CLUSTER FAILOVER", "TAKEOVER")
    eventually(lambda: "state:ok" in call(replica, "CLUSTER INFO"), HANG_TIMEOUT)


@pytest.fixture
def site(any_server, monkeypatch):
    if any_server.kind == "redis6" or sys.platform != "linux":
        pytest.skip("needs further loopback addresses, and a server that can announce host names")
    resolve = socket.getaddrinfo

    def getaddrinfo(name, *rest, **options):
        return resolve(pods.names[name].host if name.endswith(".invalid") else name, *rest, **options)

    with contextlib.ExitStack() as stack:
        pods = Pods(any_server.kind, stack)
        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        yield pods
