"""Checks pymemcache over TLS with a password. Arguments: HOST:PORT, the certificate to trust, user and password."""

import os
import ssl
import sys
from importlib.metadata import version
from unittest import TestCase

from pymemcache.client.base import Client
from pymemcache.exceptions import MemcacheClientError

address, certificate, user, password = sys.argv[1:]
tls, test = ssl.create_default_context(cafile=certificate), TestCase()


class LoginClient(Client):
    """Logs in on every new connection, as docs/tls.md shows."""

    def _connect(self) -> None:
        super()._connect()
        self.set("login", f"{user} {password}", noreply=False)


with test.assertRaisesRegex(MemcacheClientError, "unauthenticated"):
    Client(address, tls_context=tls).get("tls")
with test.assertRaisesRegex(MemcacheClientError, "authentication failure"):
    Client(address, tls_context=tls).set("login", f"{user} wrong", noreply=False)

client, value = LoginClient(address, tls_context=tls), os.urandom(1 << 20)
test.assertTrue(client.set("tls", value, noreply=False))
client.close()
test.assertTrue(client.get_many(["tls", "login"]) == {"tls": value})
print(version("pymemcache"))
