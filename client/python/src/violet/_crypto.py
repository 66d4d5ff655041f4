# SPDX-License-Identifier: MIT OR Apache-2.0
"""Client keys, seals and ciphers."""

import hmac
import os
import re
import struct
from typing import List, Optional, Tuple, Union

from ._constants import Text, _CLIENT_KEY_BYTES_MAX, _CLIENT_KEY_BYTES_MIN, _SEAL_MAGIC
from ._results import ClientKeyError, VioletError, _bytes, _shown
from ._servers import _read


# Access control


def _client_key(path: Union[None, str, "os.PathLike[str]"], contents: Optional[Text]) -> Optional[bytes]:
    """The key in a file or in its contents, without a UTF-8 byte order mark and trailing whitespace."""
    place = ""
    if path is not None:
        if contents is not None:
            raise ClientKeyError("give client_key_file or client_key, not both")
        place = _shown(os.fsdecode(path)) + ": "
        try:
            contents = _read(path, 2 * _CLIENT_KEY_BYTES_MAX)
        except OSError as error:
            raise ClientKeyError("cannot read client key %s%s" % (place, error.strerror)) from error
    if contents is None:
        return None
    key = re.sub(b"^\xef\xbb\xbf", b"", _bytes(contents)).rstrip(b" \t\n\f\r")
    if not _CLIENT_KEY_BYTES_MIN <= len(key) <= _CLIENT_KEY_BYTES_MAX:
        allowed = "allowed: %d to %d" % (_CLIENT_KEY_BYTES_MIN, _CLIENT_KEY_BYTES_MAX)
        raise ClientKeyError("%sthe client key has %d bytes; %s" % (place, len(key), allowed))
    return key


def _seal(key: Optional[bytes], counter: int, age_ms: int, cookie: bytes, request: bytes) -> bytes:
    """Prefixes a request with the header that proves its source address and, if given, the client key."""
    header = _SEAL_MAGIC + struct.pack(">BIIB", key is not None, counter, age_ms, 0x2A) + cookie
    mac = bytes(16) if key is None else hmac.digest(key, header + request, "sha256")[:16]
    return header + mac + request


# Encryption


class _Secret:
    """The client key, and the cipher for the keys that derive from it."""

    def __init__(self, client_key: Optional[bytes]) -> None:
        if client_key is None:
            raise ClientKeyError("encryption needs a client key")
        try:
            from cryptography.exceptions import InvalidTag
            from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        except ImportError as error:
            advice = "pip install cryptography, or install violet-client[encryption]"
            raise ImportError("encryption needs the cryptography package; " + advice) from error
        self.aes_gcm, self.invalid_tag = AESGCM, InvalidTag
        self.client_key, self.key_id = client_key, _key_id(client_key)


def _derive(client_key: bytes, info: bytes) -> bytes:
    """32 bytes of HKDF-SHA-256."""
    return hmac.digest(hmac.digest(b"violet client encryption 1", client_key, "sha256"), info + b"\x01", "sha256")


def _key_id(client_key: bytes) -> bytes:
    return _derive(client_key, b"key id")[:8]


# Its length differs in a forked process even if that has the PID of an ancestor, by reuse or in a new namespace.
_FORKS: List[None] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=lambda: _FORKS.append(None))


def _process() -> Tuple[int, int]:
    return os.getpid(), len(_FORKS)


class _Cipher:
    """An AES-256-GCM key. Only the process that derived it encrypts with it, because a fork copies the counters."""

    def __init__(self, secret: _Secret, info: bytes) -> None:
        self.process = _process()
        self.aes_gcm, self.invalid_tag = secret.aes_gcm(_derive(secret.client_key, info)), secret.invalid_tag

    def is_inherited(self) -> bool:
        return self.process != _process()

    def encrypt(self, nonce: int, associated: bytes, plaintext: bytes) -> bytes:
        """Returns the ciphertext, followed by the tag."""
        if self.is_inherited():
            raise VioletError("the process forked during an encrypted call, which only the parent can continue")
        return self.aes_gcm.encrypt(nonce.to_bytes(12, "big"), plaintext, associated)

    def decrypt(self, nonce: int, associated: bytes, encrypted: bytes) -> Optional[bytes]:
        try:
            return self.aes_gcm.decrypt(nonce.to_bytes(12, "big"), encrypted, associated)
        except self.invalid_tag:
            return None
