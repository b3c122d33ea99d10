"""Ways to a server. `route` says what each can do, `clients` which one a client gets; each kind has a file."""
