"""Objects that applications pass in place of a client."""

import contextvars
import threading

_OUTSIDE = "the proxy is used outside a request"


class ContextProxy:
    """Finds its client in a context variable, like Flask's `LocalProxy`. Without one, it uses `default` or raises."""

    def __init__(self, default: object = None) -> None:
        self._client = contextvars.ContextVar("client", default=default)

    def lead_to(self, client):
        """Begin a request in the current context, or end it with None."""
        self._client.set(client)

    def __getattr__(self, name):
        if (client := self._client.get()) is None:
            raise RuntimeError(_OUTSIDE)
        return getattr(client, name)


def derived_proxy(client_class, default=None):
    """Create a `ContextProxy` that derives from a client class, so it inherits the methods and forwards only data."""

    class DerivedProxy(ContextProxy, client_class):
        def __del__(self):
            """Leave the client behind the proxy open."""

    return DerivedProxy(default)


class ThreadProxy:
    """Finds its client in a `threading.local`."""

    def __init__(self):
        self._local = threading.local()

    def lead_to(self, client):
        self._local.client = client

    def __getattr__(self, name):
        if (client := getattr(self._local, "client", None)) is None:
            raise RuntimeError(_OUTSIDE)
        return getattr(client, name)


class Prefixing:
    """Adds "shop:" to the key of a script by a method of its own."""

    def __init__(self, client):
        self.client = client

    def evalsha(self, digest, count, key, *arguments):
        return self.client.evalsha(digest, count, f"shop:{key}", *arguments)

    def __getattr__(self, name):
        return getattr(self.client, name)
