"""The names and scripts that processes of different releases share on a server. None of them may change."""

import hashlib

import pytest

from aioredlock_c import _core, _keys
from aioredlock_c._primitives.read_write.scripts import (
    DRAIN_READERS,
    INVITE_READERS,
    LIST_READERS,
    UPDATE_READERS,
)
from aioredlock_c._primitives.semaphore.scripts import PEEK_BOARD, UPDATE_BOARD
from aioredlock_c._queries.queries import FENCE_SCRIPT
from aioredlock_c._session.misconfiguration import EXCHANGE_SETTINGS


@pytest.mark.parametrize(
    ("derived", "literal"),
    [
        (_keys.REDISSON_PREFIX + "job", "redisson:job"),
        ("job" + _keys.AT_LEAST_SUFFIX, "job:arl-at-least"),
        (_keys.permit_key("api", 3), "api:permit-3"),
        (_keys.queue_key("job", cluster=False), "job:arl-queue"),
        (_keys.queue_key("job", cluster=True), "{job}:arl-queue"),
        (_keys.queue_key("{a}job", cluster=True), "{a}job:arl-queue"),
        (_keys.queue_key("a}job", cluster=True), "a}job"),
        (_keys.scratch_key("job", 255, cluster=False), "job:arl-queue:00000000000000ff"),
        (_keys.fence_key("job", cluster=False), "job:arl-fence"),
        (_keys.fence_key("job", cluster=True), "{job}:arl-fence"),
        (_keys.related_key("job", _keys.TURN, cluster=False), "job:arl-turn"),
        (_keys.related_key("job", _keys.READERS, cluster=True), "{job}:arl.readers"),
        (_keys.related_key("{a}job", _keys.READERS, cluster=True), "{a}job:arl-readers"),
        (_keys.related_key("a}job", _keys.READERS, cluster=True), None),
        (
            [
                _keys.related_key("api", _keys.board_role(role, 20), cluster=False)
                for role in _keys.BOARD_ROLES
            ],
            ["api:arl-bell-20", "api:arl-board-20", "api:arl-line-20", "api:arl-waiters-20"],
        ),
        (_keys.waiter_channel(255), "arl:00000000000000ff"),
        (_keys.owner_channel_prefix(255), "arl:0000ff:"),
        (_keys.TERM_KEY, b"arl-term:v2"),
        (_keys.cluster_term_key(7), b"arl-term:v2:{7}"),
        (_keys.tagged_term_key("job"), b"arl-term:v2:{job}"),
        (_keys.settings_key(_keys.TERM_KEY), b"arl-term:v2:settings"),
        (_keys.LEGACY_TERM_KEY, b"arl-term"),
        (_keys.legacy_cluster_term_key(7), b"arl-term:7"),
    ],
)
def test_a_name_on_the_server(derived, literal):
    assert derived == literal


def test_the_scripts_that_keep_shared_state():
    """After a deliberate change, run test_earlier_releases.py before you update a digest."""
    texts = {name: text for name, (text, _) in _core._scripts().items()} | {
        "DRAIN_READERS": DRAIN_READERS.text,
        "EXCHANGE_SETTINGS": EXCHANGE_SETTINGS,
        "FENCE_SCRIPT": FENCE_SCRIPT,
        "INVITE_READERS": INVITE_READERS.text,
        "LIST_READERS": LIST_READERS.text,
        "PEEK_BOARD": PEEK_BOARD.text,
        "UPDATE_BOARD": UPDATE_BOARD.text,
        "UPDATE_READERS": UPDATE_READERS.text,
    }
    assert {name: hashlib.sha1(text.encode()).hexdigest() for name, text in texts.items()} == {
        "CHECK": "aafacd8aee6235a870a774bbccf50fc1c98fe36f",
        "DRAIN_READERS": "9e4ba45a09755ad8fc18e725caa7c837d6a1e96e",
        "EXCHANGE_SETTINGS": "42face341e4dd2340120823653979741a4c0cbb4",
        "FENCE_SCRIPT": "75914ba3b17c87e6e90a8deba4be638f6971b3c7",
        "INVITE_READERS": "566f6cfebcf3f4dc91ec402c658db5f0f05754d5",
        "LEGACY_TERM": "b1a9f071a07983279fa6f6346a6fffd73e504422",
        "LIST_READERS": "e676ec5e07ef4f7fd38ff90da074688af758f772",
        "PEEK_BOARD": "596d6772f3ea5956c27e1bdaeded2ff85f662caf",
        "QUEUE": "5821e552185826bcc51f9e0a3fb250fa5c6c43b7",
        "RELEASE": "2bc446a91b8828f76f5db539e3cdcc46082ca299",
        "RENEW": "82374ce22bc9643e35be272b8b26947fd69e700d",
        "REPLICATED_CHECK": "7838558ebe1f9e7cd72b70963157943f9db1b832",
        "TERM": "23902f340cccafb0aa52aa7f5178a60c9f5dbb47",
        "UPDATE_BOARD": "7043d1599d532108378dae0a587c66b2d01ae080",
        "UPDATE_READERS": "901f9ab05a597f45418c8d776794f6a7080825d6",
    }
