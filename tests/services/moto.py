"""A private moto server, which emulates Amazon SQS."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .ports import HOST
from .service import Service

DUMMY_KEY = "testing"
REGION = "us-east-1"


class Moto(Service):
    """SQS on loopback. Queues are kept in memory, so a restart empties them.

    Give kombu `url` and `transport_options`, and run every client with `client_environment`.
    """

    program = sys.executable

    @property
    def url(self) -> str:
        return f"sqs://{DUMMY_KEY}:{DUMMY_KEY}@{HOST}:{self.port}"

    @property
    def endpoint(self) -> str:
        return f"http://{HOST}:{self.port}"

    @property
    def transport_options(self) -> dict[str, str | bool]:
        return {"region": REGION, "is_secure": False}

    @property
    def client_environment(self) -> dict[str, str]:
        """Variables that keep an AWS SDK away from real accounts and the metadata service."""
        return {
            "AWS_ACCESS_KEY_ID": DUMMY_KEY,
            "AWS_SECRET_ACCESS_KEY": DUMMY_KEY,
            "AWS_DEFAULT_REGION": REGION,
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        }

    def client(self) -> Any:
        """A boto3 client for this server, whatever the environment of this process says."""
        import boto3  # slow to import, and few users of this package need it

        session = boto3.Session(DUMMY_KEY, DUMMY_KEY, region_name=REGION)
        return session.client("sqs", endpoint_url=self.endpoint)

    def environment(self) -> dict[str, str]:
        return super().environment() | self.client_environment

    def command(self) -> Sequence[str | Path]:
        # Isolated mode keeps the script's folder, and so this file, from hiding the package moto.
        script = Path(__file__).with_name("moto_server.py")
        return [self.program, "-I", script, HOST, str(self.port)]

    def answers(self) -> bool:
        request = f"GET /moto-api/ HTTP/1.0\r\nHost: {HOST}\r\n\r\n"
        return b" 200 " in self.exchange(request.encode(), self.port)
