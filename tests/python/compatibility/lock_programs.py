"""The steps of a random program, and their execution with one lock class."""

from contextlib import suppress

import redis
from redis.exceptions import LockError
from support.forms import done

# TTLs are so long that nothing expires on a slow machine; PEXPIRE 0 simulates an expiry.
SECONDS = [1000, 3000.5, 7000]
SHORT_WAIT = 0.002
TOKENS = ["stored", "own", "other's", "first", "text", b"\xc3\xa9"]  # see Side.token
ATTRIBUTES = {
    "redis": [0, 1],
    "name": ["main", "main", "main", "main", b"main", "spare"],
    "timeout": [*SECONDS, *SECONDS, None],
    "sleep": [0.1, 0.001],
    "blocking": [True, False, 0, 1, None],
    "blocking_timeout": [None, 0, -1, SHORT_WAIT],
    "thread_local": [True, False],
    "raise_on_release_error": [True, False],
}
ACQUIRE = {
    "blocking": [None, True, False, 0],
    "blocking_timeout": ATTRIBUTES["blocking_timeout"],
}
EXTEND = {"additional_time": SECONDS, "replace_ttl": [False, True]}
if redis.VERSION >= (8, 2):
    ACQUIRE["sleep"] = [None, 0.001]  # new in the asyncio form
    EXTEND["additional_time"] = [*SECONDS, 0, -300]  # earlier scripts delete the key and report success
SCRIPTS = ["lua_release", "lua_extend", "lua_reacquire"]
METHODS = ["acquire", "release", "do_acquire", "do_release", "do_extend", "do_reacquire"]

# Each action with the possible values of its arguments. Repetition makes an action more likely.
STEPS = [
    *[("acquire", ACQUIRE)] * 5,
    *[("acquire", {**ACQUIRE, "token": TOKENS}), ("enter", {}), ("exit", {"fails": [False, True]})] * 2,
    *[("release", {}), ("extend", EXTEND)] * 3,
    *[("reacquire", {}), ("owned", {}), ("set_token", {"token": [*TOKENS, None]})] * 2,
    *[("DEL", {}), ("PEXPIRE", {"ms": [500_000, 9_000_000, 0]})] * 3,
    *[("SET", {"token": ["foreign", *TOKENS], "ms": [2_000_000, None]})] * 2,
    ("locked", {}),
    ("register_scripts", {}),
    ("do_acquire", {"token": TOKENS}),
    ("do_release", {"token": TOKENS}),
    ("do_extend", EXTEND),
    ("do_reacquire", {}),
    ("run_script", {"script": SCRIPTS, "token": TOKENS}),
    *[("wrap", {"member": SCRIPTS + METHODS})] * 2,
    *[("assign", {attribute: values}) for attribute, values in ATTRIBUTES.items()],
]


class Side:
    """Two lock objects of one class. Each side has its own database, so both use the same key names."""

    def __init__(self, form, lock_class, clients, admin, prefix, arguments):
        self.form, self.clients, self.admin, self.prefix = form, clients, admin, prefix
        self.locks = [lock_class(**self._attributes(each)) for each in arguments]
        self.generated = []  # the random tokens, in order of appearance
        self.calls = []  # of wrapped members during the last step

    def _attributes(self, values):
        values = dict(values)
        if "redis" in values:
            values["redis"] = self.clients[values["redis"]]
        if name := values.get("name"):
            values["name"] = (self.prefix if isinstance(name, str) else self.prefix.encode()) + name
        return values

    def token(self, index, which):
        """Return the token that `which` describes, or else `which` itself."""
        match which:
            case "stored":
                return self.admin.get(self.prefix + "main") or b"none"
            case "own" | "other's":
                return self.locks[index if which == "own" else 1 - index].local.token or b"none"
            case "first":
                return self.generated[0] if self.generated else b"none"
        return which

    def symbol(self, token):
        """Replace a random token by its number, which is the same on both sides."""
        if token is None or len(token) < 32:
            return token
        if token not in self.generated:
            self.generated.append(token)
        return self.generated.index(token)

    async def outcome(self, index, action, arguments):
        """Run a step, and return its result or the class of its exception."""
        self.calls.clear()
        if "token" in arguments:
            arguments = {**arguments, "token": self.token(index, arguments["token"])}
        try:
            result = await done(self._start(self.locks[index], action, arguments))
        except Exception as error:
            return type(error)
        if action == "exit":
            return bool(result)
        return "the lock" if result is self.locks[index] else result

    def _start(self, lock, action, arguments):
        key, token = self.prefix + "main", arguments.get("token")
        match action:
            case "DEL":
                return self.admin.delete(key)
            case "PEXPIRE":
                return self.admin.pexpire(key, arguments["ms"])
            case "SET":
                return self.admin.set(key, token, px=arguments["ms"])
            case "enter":
                return self.form.enter(lock)
            case "exit":
                return self.form.exit(lock, KeyError() if arguments["fails"] else None)
            case "do_release":
                return lock.do_release(token)
            case "run_script":
                script = getattr(lock, arguments["script"])
                return script(keys=[lock.name], args=[token, 4_000_000, "1"], client=lock.redis)
            case "set_token":
                lock.local.token = token
            case "assign":
                setattr(lock, *self._attributes(arguments).popitem())
            case "wrap":
                self._wrap(lock, arguments["member"])
            case _:
                return getattr(lock, action)(**arguments)
        return None

    def _wrap(self, lock, member):
        original = getattr(lock, member)

        def wrapper(*args, **kwargs):
            self.calls.append(member)
            return original(*args, **kwargs)

        setattr(lock, member, wrapper)

    def key_of(self, index):
        name = self.locks[index].name
        return (name if isinstance(name, str) else name.decode()).removeprefix(self.prefix)

    def state(self):
        """Return everything that a program can observe, on the server and in the objects."""
        state = {"calls": set(self.calls)}  # a set, because the number of polls depends on timing
        for index, lock in enumerate(self.locks):
            state |= {(attribute, index): getattr(lock, attribute) for attribute in ATTRIBUTES}
            state["redis", index] = self.clients.index(lock.redis)
            state["blocking", index] = bool(lock.blocking)
            state["token", index] = self.symbol(lock.local.token)
        main, spare = self.prefix + "main", self.prefix + "spare"
        replies = self.admin.pipeline().get(main).pttl(main).get(spare).pttl(spare).execute()
        for key, (value, ttl) in ("main", replies[:2]), ("spare", replies[2:]):
            state["value", key], state["ttl", key] = self.symbol(value), ttl
        return state

    async def close(self):
        for lock in self.locks:
            for token in self.generated:
                with suppress(LockError):
                    await done(lock.do_release(token))
        self.admin.delete(self.prefix + "main", self.prefix + "spare")
