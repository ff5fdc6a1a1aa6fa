"""A stand-in for a payment provider. It keeps charges in files, which no rollback can undo."""

import hashlib
import json
from pathlib import Path

CHARGES = Path("charges")


def charge(order_id: int, cents: int, *, idempotency_key: str) -> str:
    """Return the id of the charge. Calls with the same key make one charge."""
    charge_id = hashlib.sha256(idempotency_key.encode()).hexdigest()[:16]
    CHARGES.mkdir(exist_ok=True)
    (CHARGES / charge_id).write_text(json.dumps({"order": order_id, "cents": cents}))
    return charge_id
