"""Django's `Storage` on S3. Only a site that uses S3 imports this module, and with it the library."""

import io
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Final, cast

import obstore
from django.core.files import File
from django.core.files.storage import Storage
from obstore.exceptions import BaseError
from obstore.store import S3Store

from capabilities.config.numbers import NUMBERS
from node.backups.rules import RepositoryLocation
from node.storage.rules import parse_storage_address

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer
    from obstore.store import S3Config, S3Credential

# S3 takes 10,000 parts of one object.
PART_BYTES: Final = 8 << 20
SMALL_BYTES: Final = 1 << 20
CODE: Final = re.compile(r"<Code>(\w+)</Code>")
STATUS: Final = re.compile(r"status code: (\d{3}[ A-Za-z]*)")


class S3Storage(Storage):
    """The objects below one folder of a bucket. Every fault is an OSError."""

    def __init__(self, location: RepositoryLocation, folder: str) -> None:
        self._small = _build_store(location, folder, NUMBERS.storage_answer_s)
        part_s = PART_BYTES / NUMBERS.storage_least_bytes_per_s
        self._large = _build_store(location, folder, NUMBERS.storage_answer_s + part_s)

    def _save(self, name: str, content: File[bytes]) -> str:
        assert content.file is not None
        with _translate_errors():
            if content.size <= SMALL_BYTES:
                self._small.put(name, content.read())
            else:
                self._large.put(name, content.file, chunk_size=PART_BYTES, max_concurrency=2)
        return name

    def _open(self, name: str, mode: str = "rb") -> File[bytes]:
        with _translate_errors():
            response = self._small.get(name)
            if response.meta["size"] <= SMALL_BYTES:
                return File(io.BytesIO(response.bytes()), name)
            return File(
                io.BufferedReader(_RangeReader(self._large, name, response.meta["size"]), PART_BYTES), name
            )

    def get_available_name(self, name: str, max_length: int | None = None) -> str:
        """Return the name itself: the caller has made it unique, and to ask would double the requests."""
        return name

    def exists(self, name: str) -> bool:
        """Say whether the object is there."""
        try:
            self.size(name)
        except FileNotFoundError:
            return False
        return True

    def size(self, name: str) -> int:
        """Return the bytes of an object."""
        with _translate_errors():
            return self._small.head(name)["size"]

    def delete(self, name: str) -> None:
        """Delete an object. S3 does not mind if it is gone."""
        with _translate_errors():
            self._small.delete(name)

    def list_names(self) -> Iterator[str]:
        """Yield the names of all objects. `listdir` would cost a request for each folder."""
        with _translate_errors():
            for batch in obstore.list(self._large, chunk_size=1000):
                yield from (meta["path"] for meta in batch)


class _RangeReader(io.RawIOBase):
    """Reads a large object with one request for each part, so that the time limit counts for a part."""

    def __init__(self, store: S3Store, name: str, size: int) -> None:
        self._store, self._name, self._size, self._at = store, name, size, 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        view = memoryview(buffer)
        if not (length := min(len(view), self._size - self._at)):
            return 0
        with _translate_errors():
            data = memoryview(self._store.get_range(self._name, start=self._at, length=length))
        view[: len(data)] = data
        self._at += len(data)
        return len(data)


def _build_store(location: RepositoryLocation, folder: str, timeout_s: float) -> S3Store:
    place = parse_storage_address(location.address)
    bucket, _, prefix = f"{place.path}/{folder}".partition("/")

    # With a provider, the library never looks for other credentials, such as at the metadata address of a cloud.
    def get_credentials() -> S3Credential:
        return {
            "access_key_id": location.access_key,
            "secret_access_key": location.secret_key,
            "expires_at": None,
        }

    return S3Store(
        bucket,
        prefix=prefix,
        credential_provider=get_credentials,
        # The library takes what is not named here from the AWS_ variables of the process.
        endpoint=place.endpoint,
        # AWS_ENDPOINT_URL_S3 wins over `endpoint`. Only this option, which the library's types lack, prevents that.
        config=cast("S3Config", {"aws_endpoint_url_s3": place.endpoint}),
        region=location.region or "us-east-1",
        virtual_hosted_style_request=False,
        skip_signature=False,
        disable_bulk_delete=True,
        client_options={
            "allow_http": place.endpoint.startswith("http:"),
            "timeout": timedelta(seconds=timeout_s),
            "connect_timeout": timedelta(seconds=NUMBERS.storage_answer_s / 2),
        },
        retry_config={"max_retries": 3, "retry_timeout": timedelta(seconds=NUMBERS.storage_answer_s / 4)},
    )


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Turn the library's errors, which fill a screen, into an OSError of a few words."""
    try:
        yield
    except (BaseError, OSError) as error:
        text = str(error)
        code = CODE.search(text) or STATUS.search(text)
        if code and code[1] == "NoSuchBucket":
            raise OSError("the bucket does not exist") from None
        if isinstance(error, FileNotFoundError):
            raise FileNotFoundError("an object is missing") from None
        if code:
            raise OSError(f"it answers {code[1].strip()}") from None
        if "certificate" in text.lower():
            raise OSError("its certificate is not trusted") from None
        if "timed out" in text.lower() or "timedout" in text.lower():
            raise TimeoutError("it does not answer") from None
        raise OSError(
            "no connection to it" if "connect" in text.lower() else text.partition("\n")[0][:300]
        ) from None
