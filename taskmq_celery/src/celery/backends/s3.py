"""``s3://``: stores each result as an object in Amazon S3 or a compatible store.

The ``s3_*`` settings give the bucket and credentials. Objects never expire: configure a lifecycle
rule on the bucket.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from kombu.utils.encoding import bytes_to_str

from celery.exceptions import ImproperlyConfigured

from .base import KeyValueStoreBackend
from .drivers import optional_module, optional_names, require

__all__ = ("S3Backend",)

boto3 = optional_module("boto3")
(ClientError,) = optional_names("botocore.exceptions", "ClientError")

NO_BUCKET = "Missing bucket name: set s3_bucket to the bucket for results"
NO_CREDENTIALS = (
    "Missing aws s3 creds: set s3_access_key_id and s3_secret_access_key, or credentials where "
    "boto3 looks for them"
)
NOT_FOUND = "404"


class S3Backend(KeyValueStoreBackend):
    """Stores records as objects. Raises `ImproperlyConfigured` without a bucket or credentials."""

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        require(boto3, "boto3", "S3", "s3")
        conf = self.app.conf
        self.endpoint_url = conf.get("s3_endpoint_url", None)
        self.aws_region = conf.get("s3_region", None)
        self.aws_access_key_id = conf.get("s3_access_key_id", None)
        self.aws_secret_access_key = conf.get("s3_secret_access_key", None)
        self.bucket_name = conf.get("s3_bucket", None)
        if not self.bucket_name:
            raise ImproperlyConfigured(NO_BUCKET)
        self.base_path = conf.get("s3_base_path", None)
        self._s3_resource = self._connect_to_s3()

    def _connect_to_s3(self) -> Any:
        session = boto3.Session(
            aws_access_key_id=self.aws_access_key_id,
            aws_secret_access_key=self.aws_secret_access_key,
            region_name=self.aws_region,
        )
        if session.get_credentials() is None:
            raise ImproperlyConfigured(NO_CREDENTIALS)
        return session.resource("s3", endpoint_url=self.endpoint_url)

    def _get_s3_object(self, key: Any) -> Any:
        name = bytes_to_str(key)
        # The base path is a plain prefix: it must include any trailing slash.
        return self._s3_resource.Object(self.bucket_name, f"{self.base_path or ''}{name}")

    def get(self, key: Any) -> Any:
        found = self._get_s3_object(key)
        try:
            found.load()
            body = found.get()["Body"].read()
        except ClientError as error:
            if error.response["Error"]["Code"] in (NOT_FOUND, "NoSuchKey"):
                return None
            raise
        # Binary serializers such as pickle need bytes; the others need text.
        return body if self.content_encoding == "binary" else body.decode("utf-8")

    def mget(self, keys: Iterable[Any]) -> list[Any]:
        return [self.get(key) for key in keys]

    def set(self, key: Any, value: Any) -> None:
        self._get_s3_object(key).put(Body=value)

    def delete(self, key: Any) -> None:
        self._get_s3_object(key).delete()
