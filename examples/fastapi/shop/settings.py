import os

DATABASE_URL = os.environ["DATABASE_URL"]
PACKING_DELAY = float(os.environ.get("PACKING_DELAY", "5"))
