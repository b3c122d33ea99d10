"""Connections to the server. `base.Route` is the interface, and `detect` selects the route for a client."""
