"""Checks redis-py against the cluster that cluster.py provides. clients.sh runs this file."""

import os
import signal
import time
import unittest

import redis

PORTS = [int(port) for port in os.environ["KV_PORTS"].split()]
PIDS = [int(pid) for pid in os.environ["KV_PIDS"].split()]
PASSWORD = os.environ["KV_PASSWORD"] or None


class Commands:
    """The tests that each kind of client must pass. Clients keep their default options."""

    @classmethod
    def connect(cls, password=PASSWORD):
        return cls.kind(host="127.0.0.1", port=PORTS[0], protocol=cls.protocol, password=password)

    def setUp(self):
        self.client = self.connect()
        self.addCleanup(self.client.close)
        self.client.flushall()

    def test_stores_binary_strings(self):
        value = bytes(range(256)) * 1000
        self.assertIsNone(self.client.get(b"\0\r\n"))
        self.assertTrue(self.client.set(b"\0\r\n", value))
        self.assertEqual(self.client.get(b"\0\r\n"), value)
        self.assertEqual(self.client.delete(b"\0\r\n"), 1)
        self.assertEqual(self.client.exists(b"\0\r\n"), 0)

    def test_increments(self):
        self.assertEqual(self.client.incr("n", 5), 5)
        self.assertEqual(self.client.decr("n"), 4)
        self.assertEqual(self.client.incrbyfloat("n", 0.5), 4.5)

    def test_sets_and_gets_keys_with_one_hash_tag(self):
        self.assertTrue(self.client.mset({"{user}a": 1, "{user}b": 2}))
        self.assertEqual(self.client.mget("{user}a", "{user}x", "{user}b"), [b"1", None, b"2"])

    def test_expires_keys(self):
        self.client.set("long", 1, ex=1000)
        self.assertIn(self.client.ttl("long"), range(900, 1001))
        self.client.set("short", 1, px=50)
        deadline = time.monotonic() + 30
        while self.client.exists("short"):
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.01)

    def test_acquires_renews_and_releases_a_lock(self):
        self.assertTrue(self.client.set("lock", "a", nx=True, px=100_000))
        self.assertIsNone(self.client.set("lock", "b", nx=True, px=100_000))
        self.assertIsNone(self.client.set("lock", "b", ifeq="b", px=100_000))
        self.assertTrue(self.client.set("lock", "a", ifeq="a", px=100_000))
        self.assertEqual(self.client.execute_command("DELIFEQ", "lock", "b"), 0)
        self.assertEqual(self.client.execute_command("DELIFEQ", "lock", "a"), 1)

    def test_pipeline_reads_its_own_writes(self):
        pipeline = self.client.pipeline(transaction=False)
        for number in range(300):
            pipeline.set(f"key:{number}", number).incr(f"key:{number}").get(f"key:{number}")
        expected = [reply for it in range(1, 301) for reply in [True, it, b"%d" % it]]
        self.assertEqual(pipeline.execute(), expected)

    def test_lock_class_releases_by_script(self):
        lock = self.client.lock("lock", timeout=100)
        self.assertTrue(lock.acquire(blocking=False))
        lock.release()
        self.assertFalse(lock.locked())

    @unittest.skipUnless(PASSWORD, "the cluster has no password")
    def test_rejects_wrong_password(self):
        errors = (redis.AuthenticationError, redis.exceptions.RedisClusterException)
        for password, message in [(None, "(?i)auth"), ("wrong", "invalid username-password")]:
            with self.assertRaisesRegex(errors, message):
                self.connect(password).get("key")


class Plain2(Commands, unittest.TestCase):
    kind, protocol = redis.Redis, 2

    def test_scan_iter_finds_the_keys_of_any_hash_tag(self):
        for tag in range(20):
            key = b"{%d}key" % tag
            self.client.set(key, 1)
            self.assertEqual(list(self.client.scan_iter(f"{{{tag}}}*")), [key])

    def test_default_pipeline_over_two_slots_fails_without_effect(self):
        with self.assertRaises(redis.ResponseError):
            self.client.pipeline().set("key", 1).set("other", 1).execute()
        self.assertIsNone(self.client.get("key"))


class Plain3(Plain2):
    protocol = 3


class Cluster2(Commands, unittest.TestCase):
    kind, protocol = redis.RedisCluster, 2

    def test_scan_iter_returns_matching_keys(self):
        keys = [b"key:%d" % number for number in range(300)]
        pipeline = self.client.pipeline(transaction=False)
        for key in [*keys, b"other"]:
            pipeline.set(key, 1)
        pipeline.execute()
        self.assertEqual(sorted(self.client.scan_iter("key:*", count=50)), sorted(keys))

    def test_dbsize_counts_each_key_once(self):
        for number in range(20):
            self.client.set(number, 1)
        self.assertEqual(self.client.dbsize(target_nodes=redis.RedisCluster.PRIMARIES), 20)

    def test_discovers_all_processes(self):
        self.assertEqual(sorted(node.port for node in self.client.get_primaries()), PORTS)


class Cluster3(Cluster2):
    protocol = 3


class Failover(unittest.TestCase):
    def test_clients_continue_after_another_process_is_killed(self):
        clients = [case.connect() for case in [Plain2, Plain3, Cluster2, Cluster3]]
        for client in clients:
            self.addCleanup(client.close)
        clients[0].flushall()
        # Enough keys to include shards of each process.
        keys = [f"counter:{number}" for number in range(50)]
        for count, client in enumerate(clients + clients[::-1], 1):
            if count == len(clients) + 1:
                os.kill(PIDS[1], signal.SIGKILL)
            self.assertEqual([client.incr(key) for key in keys], [count] * len(keys))


def load_tests(loader, _tests, _pattern):
    """Runs `Failover` last, because the killed process is not restarted."""
    cases = [Plain2, Plain3, Cluster2, Cluster3, Failover]
    return unittest.TestSuite(map(loader.loadTestsFromTestCase, cases))


if __name__ == "__main__":
    # redis-py warns that its `ifeq` argument is experimental.
    unittest.main(warnings="ignore")
