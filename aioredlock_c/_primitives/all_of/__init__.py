"""RLock and MultiLock: one key, or all of several."""
