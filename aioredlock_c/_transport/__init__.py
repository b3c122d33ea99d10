"""The package's own connections. `base.Route` is the interface, and `detect` selects the route for a client."""
