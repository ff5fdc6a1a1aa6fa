"""Job values and the pure rules about them: ids, limits, policies, failures and arguments."""
