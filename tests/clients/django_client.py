"""Checks Django's cache, or with the last two arguments its sessions.

Arguments: BACKEND HOST:PORT [EARLIER_VISITS COOKIE_FILE]
"""

import sys
from pathlib import Path
from unittest import TestCase

import django
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache

#: Enough that every node is likely to hold some.
SESSIONS = 50

equal = TestCase().assertEqual


def check_cache() -> str:
    values = {"page": {"title": "é"}, "hits": 5}
    equal(cache.set_many(values), [])
    equal(cache.get_many([*values, "missing"]), values)
    equal([cache.add("page", "ignored"), cache.get_or_set("default", "made")], [False, "made"])
    equal([cache.incr("hits", 2), cache.decr("hits"), cache.touch("hits", 60)], [7, 6, True])
    equal([cache.delete("page"), cache.delete("page"), cache.touch("page")], [True, False, False])
    cache.clear()
    equal(cache.get("default"), None)
    return django.__version__


def check_sessions(earlier: int, cookies: Path) -> str:
    sessions = [SessionStore(key) for key in (cookies.read_text().split() if earlier else [None] * SESSIONS)]
    equal([session.get("visits", 0) for session in sessions], [earlier] * SESSIONS)
    for session in sessions:
        session["visits"] = earlier + 1
        session.save()
        equal(SessionStore(session.session_key)["visits"], earlier + 1)
    cookies.write_text("\n".join(session.session_key for session in sessions))
    return f"{SESSIONS} of {SESSIONS}"


if __name__ == "__main__":
    backend, address, *visit = sys.argv[1:]
    default = {"BACKEND": f"django.core.cache.backends.memcached.{backend}", "LOCATION": address}
    settings.configure(CACHES={"default": default}, SECRET_KEY="only for this check")
    django.setup()
    print(check_sessions(int(visit[0]), Path(visit[1])) if visit else check_cache())
