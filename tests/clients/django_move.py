"""Moves Django's sessions and counters into Violet under traffic, as docs/moving-in.md says.

Run it inside `violet cluster … --`, with Django, redis, django-redis and pymemcache. Arguments: VIOLET-CLIENT SESSIONS.
"""

import contextlib
import getpass
import os
import random
import socket
import subprocess
import sys
import tempfile
import threading
import time

import django
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import caches

CLIENT, SESSIONS = sys.argv[1], int(sys.argv[2])
VISITORS = 4
SOURCES = {
    "redis": "django.core.cache.backends.redis.RedisCache",
    "django-redis": "django_redis.cache.RedisCache",
    "memcached": "django.core.cache.backends.memcached.PyMemcacheCache",
}
VALUES = {"text": "é", "bytes": b"\xff", "huge": 2**70, "flag": True, "k" * 230: [1], "debt": -5}


def serve(stack, command):
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    server = stack.enter_context(
        subprocess.Popen([*command.split(), str(port)], cwd=directory, stdout=subprocess.DEVNULL)
    )
    stack.callback(server.kill)
    while server.poll() is None:
        with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
            return f"127.0.0.1:{port}"
        time.sleep(0.05)
    raise AssertionError(f"{command} does not start")


class Site:
    """Its users visit, count and log out. `alias` is the cache of its current deployment."""

    def __init__(self, name):
        from django.contrib.sessions.backends.cache import SessionStore

        self.store, self.name, self.alias = SessionStore, name, f"{name}-old"
        self.logged_out, self.counted, self.errors, self.is_done = set(), [], [], False
        self.keys = [self.log_in(user) for user in range(SESSIONS)]

    def session(self, key):
        session = self.store(key)
        session._cache = caches[self.alias]
        return session

    def log_in(self, user):
        session = self.session(None)
        session["user"] = user
        session.save()
        return session.session_key

    def visit(self, visitor):
        while not self.is_done:
            # Half of the users stay away, so that only the export moves their sessions. Each has one visitor,
            # because Django itself undoes a logout that meets a save of the same session.
            user = random.randrange(visitor, SESSIONS // 2, VISITORS)
            was_logged_out, session = user in self.logged_out, self.session(self.keys[user])
            try:
                if session.get("user") == user and not was_logged_out:
                    session["seen"] = time.time()
                    with contextlib.suppress(UpdateError):
                        session.save()
                if user % 5 == 0 and random.random() < 0.3:
                    self.logged_out.add(user)
                    caches[self.alias].delete(session.cache_key_prefix + self.keys[user])
                self.counted.append(caches[self.alias].incr("visits"))
            except Exception as error:
                self.errors.append(error)

    def deploy(self, alias):
        self.alias = f"{self.name}-{alias}"
        time.sleep(1)

    def users(self, alias):
        found = caches[f"{self.name}-{alias}"].get_many([self.store.cache_key_prefix + key for key in self.keys])
        return {session["user"] for session in found.values()}


def move(name, source):
    site, old = Site(name), caches[f"{name}-old"]
    old.set_many({**VALUES, "visits": 0}, None)
    visitors = [threading.Thread(target=site.visit, args=[visitor]) for visitor in range(VISITORS)]
    for visitor in visitors:
        visitor.start()
    try:
        site.deploy("writes")
        # An instance that is not updated yet logs out a user whom an updated one has seen.
        late = SESSIONS - 1
        session = site.session(site.keys[late])
        session["seen"] = time.time()
        session.save()
        site.logged_out.add(late)
        old.delete(session.cache_key)
        caches[f"{name}-new"].clear()
        pipe = f'set -o pipefail; {sys.executable} -B -m violet_export {source} --django | {CLIENT} load --as-of "$0"'
        subprocess.run(["bash", "-c", pipe, str(time.time())], check=True)
        site.deploy("reads")
    finally:
        site.is_done = True
        for visitor in visitors:
            visitor.join()
    new, users = caches[f"{name}-new"], site.users("new")
    assert not site.errors, site.errors[:3]
    assert users == site.users("old"), "the stores differ"
    assert set(range(SESSIONS)) - site.logged_out <= users, "a user was logged out"
    assert site.logged_out and not users & site.logged_out, f"{len(users & site.logged_out)} logouts were undone"
    assert new.get_many(list(VALUES)) == VALUES and new.get("visits") == len(site.counted)
    assert new.incr("debt") == -4 and new.client.get_item(new._item_key("visits", None)).ttl is None
    print(f"{name}: {len(users)} sessions, {len(site.logged_out)} logouts and {len(site.counted)} visits moved")


with contextlib.ExitStack() as servers:
    redis = serve(servers, "redis-server --bind 127.0.0.1 --port")
    memcached = serve(servers, f"memcached -l 127.0.0.1 -u {getpass.getuser()} -p")
    locations = {"redis": f"redis://{redis}/0", "django-redis": f"redis://{redis}/1", "memcached": memcached}
    all_caches = {"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}}
    for name, backend in SOURCES.items():
        old, new = f"{name}-old", f"{name}-new"
        all_caches[old] = {"BACKEND": backend, "LOCATION": locations[name], "KEY_PREFIX": name}
        violet = {"BACKEND": "violet_django.VioletCache", "LOCATION": os.environ["VIOLET_SERVERS"], "KEY_PREFIX": name}
        all_caches[new] = violet
        for alias, source in ("writes", old), ("reads", new):
            options = {"OLD": old, "NEW": new, "READ_FROM": source}
            all_caches[f"{name}-{alias}"] = {"BACKEND": "violet_django.DualWriteCache", "OPTIONS": options}
    settings.configure(SECRET_KEY="only for this check", CACHES=all_caches)
    django.setup()
    for name, location in locations.items():
        move(name, f"{'memcached' if name == 'memcached' else 'redis'} {location}")
