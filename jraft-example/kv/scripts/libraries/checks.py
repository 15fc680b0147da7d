"""Checks one of the Python libraries. See ../libraries.py for the arguments."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import limits
import redis
from django.conf import settings
from django.core.cache import caches

LIBRARY, *PORTS, TAG, STOP = sys.argv[1:]
URLS = [f"redis://127.0.0.1:{port}" for port in PORTS]


def expect(actual, expected):
    if actual != expected:
        raise AssertionError(f"expected {expected!r}, got {actual!r}")


def concurrently(function, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


def lock(clients, key):
    def increment(client):
        with client.lock(f"{key}:lock", timeout=30) as held:
            # Without mutual exclusion, this loses updates.
            client.set(key, int(client.get(key) or 0) + 1)
            held.extend(60)
            expect(60 < client.ttl(f"{key}:lock") <= 90, True)
            for other in clients:
                expect(other.lock(f"{key}:lock").acquire(blocking=False), False)

    concurrently(increment, clients * 2)
    expect(int(clients[0].get(key)), 4)


def pipeline(clients, key):
    a, b = f"{TAG}{key}:a", f"{TAG}{key}:b"
    replies = concurrently(lambda it: it.pipeline().incr(a).decr(b).execute(), clients * 20)
    expect(sorted(replies), [[n, -n] for n in range(1, 41)])


def transaction(clients, key):
    def increment(pipe):
        value = int(pipe.get(key) or 0)
        pipe.multi()
        pipe.set(key, value + 1)

    concurrently(lambda client: client.transaction(increment, key), clients * 10)
    expect(clients[0].get(key), b"20")


def lock_expiry(clients, key):
    expect(clients[0].lock(key, timeout=2).acquire(), True)
    expect(clients[1].lock(key).acquire(blocking=False), False)
    expect(clients[1].lock(key).acquire(blocking_timeout=5), True)


def rate_limit(limiters, key):
    limit = limits.parse("25/hour")
    expect(sum(concurrently(lambda it: it.hit(limit, key), limiters * 20)), 25)
    expect(limiters[0].get_window_stats(limit, key).remaining, 0)
    limiters[0].clear(limit, key)
    expect(limiters[1].get_window_stats(limit, key).remaining, 25)


def fixed_window(storages, key, check=rate_limit):
    check([limits.strategies.FixedWindowRateLimiter(it) for it in storages], key)


def sliding_window(storages, key, check=rate_limit):
    check([limits.strategies.SlidingWindowCounterRateLimiter(it) for it in storages], key)


def window_expiry(storages, key):
    def check(limiters, key):
        limit = limits.parse("1 per 2 seconds")
        expect([it.hit(limit, key) for it in limiters], [True, False])
        time.sleep(3)
        expect(limiters[1].hit(limit, key), True)

    concurrently(lambda window: window(storages, key, check), [fixed_window, sliding_window])


def incr(clients, key):
    clients[0].set(key, 0)
    expect(sorted(concurrently(lambda it: it.incr(key), clients * 50)), list(range(1, 101)))
    expect(clients[1].get(key), 100)


def many(clients, key):
    # Both backends implement `set_many` with a transaction. That needs the hash tag, as do `MGET`
    # and `DEL`.
    tagged = {f"{TAG}{key}:{n}": {"n": n} for n in range(10)}
    plain = {f"{TAG}{key}-{n}": [n] for n in range(10)}
    clients[0].set_many(tagged)
    concurrently(lambda item: clients[1].set(*item), plain.items())
    expect(clients[1].get_many([*tagged, *plain, f"{TAG}missing"]), tagged | plain)
    clients[1].delete_many(plain)
    expect(clients[0].get_many([*tagged, *plain]), tagged)


def delete_pattern(clients, key):
    values = {f"{TAG}{key}:{name}": 1 for name in ["a1", "a2", "a3", "b"]}
    clients[0].set_many(values)
    expect(clients[1].delete_pattern(f"{TAG}{key}:a*", itersize=1000), 3)
    expect(clients[0].get_many(values), {f"{TAG}{key}:b": 1})


def cache_expiry(clients, key):
    clients[0].set_many({key: 1}, timeout=2)
    expect(clients[1].get(key), 1)
    time.sleep(3)
    expect(clients[1].get(key), None)


def django_caches(backend):
    settings.configure(CACHES={url: {"BACKEND": backend, "LOCATION": url} for url in URLS})
    return [caches[url] for url in URLS]


def run(clients, checks, expiry):
    def repeat(check):
        # Fast checks repeat until the round ends, so that all are in progress at the kill.
        while pending:
            try:
                check(clients, uuid4().hex)
            finally:
                pending.discard(check)

    while not os.path.exists(STOP):
        pending = set(checks)
        concurrently(repeat, checks)
        print("round", flush=True)
    expiry(clients, uuid4().hex)


if LIBRARY == "redis-py":
    run([redis.from_url(url) for url in URLS], [lock, pipeline, transaction], lock_expiry)
elif LIBRARY == "limits":
    storages = [limits.storage.storage_from_string(url) for url in URLS]
    run(storages, [fixed_window, sliding_window], window_expiry)
elif LIBRARY == "django":
    run(django_caches("django.core.cache.backends.redis.RedisCache"), [incr, many], cache_expiry)
elif LIBRARY == "django-redis":
    checks = [incr, lock, many, delete_pattern]
    run(django_caches("django_redis.cache.RedisCache"), checks, cache_expiry)
