"""Find and force-release the locks on a server or cluster, for `holders` and the command line."""
