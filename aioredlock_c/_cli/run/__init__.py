"""The `run` command: hold a lock while another command runs.

Three processes take part. The *wrapper* holds the lock and passes signals on. The *command* runs in a process group of
its own. The *guard* stops the command before the lease can have ended, whatever becomes of the wrapper. In a
terminal there is a fourth, the *witness*.

Only `options` and `outcome` can be imported on Windows.
"""
