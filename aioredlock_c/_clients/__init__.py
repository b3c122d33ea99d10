"""Adapters for the client libraries: their types and errors, and the application's overrides.

Only this subpackage uses private names of the libraries:

Private name             Why it is needed
_connect                 to choose the address, and to close a socket whose setup is cancelled
_connection_arguments    to verify the certificate against the host name when connecting to an address (asyncio)
_wrap_socket_with_ssl    the same for synchronous connections
_reader, _writer, _sock  to take over the socket
_parser                  to convert error replies to the library's exceptions
_reader, _buffer         of the parser: to detect data that would be lost with the parser
_retries, _backoff       to read a retry policy and to turn off our copy; redis-py 5.0.0 has no accessors
_base, _cap              to bound a jittered backoff without drawing from the global random generator
_force_master_ip         to honor that argument of Sentinel
_execute_command         to detect and bypass an override that rewrites keys
_connection_kwargs       to give the copy of a pool its own connection arguments
_created_connections     to tell whether creating a connection uses up a place in the pool
_in_use_connections      to tell whether a pool is exhausted

tests/python/transport/test_redis_py.py checks each name against the installed libraries.
"""
