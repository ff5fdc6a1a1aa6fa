"""Django support: send tasks when the transaction commits."""
