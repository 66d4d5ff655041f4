"""Both Python clients against real nodes: `violet cluster … -- python3 -m unittest test_python_cluster`."""

import asyncio
import os
import unittest
import uuid

from test_violet import KEY_FILE, SERVERS, violet

# On a busy machine, nodes pause.
WAITS = violet.WAITS + (5.0,) * 8
# Around the limits of varints, packets, plain commands, batches, datagrams and streams.
LENGTHS = [0, 107, 108, 127, 128, 1_100, 1_300, 10_001, 15_001, 16_384, 58_990, 59_000, 59_001, 1 << 20]


@unittest.skipUnless(SERVERS, "no cluster: VIOLET_SERVERS is not set")
class Cluster(unittest.TestCase):
    def test_get_reads_whatever_set_wrote(self):
        for limit, key_bytes in [(None, 32), (None, 36), (1_232, 8), (512, 250)]:
            values = {os.urandom(key_bytes): os.urandom(length) for length in LENGTHS}
            with violet.Client(SERVERS, WAITS, client_key_file=KEY_FILE, datagram_bytes=limit) as client:
                tokens = client.set_many(values, ttl=3_600)
                self.assertEqual([client.get_item(key).token for key in values], tokens)
                self.assertTrue([client.get(key) for key in values] == [*values.values()])
                self.assertTrue(client.get_many([*values, "none"]) == [*values.values(), None])
                self.assertEqual(client.remove_many(values), [True] * len(values))

    def test_an_async_batch_keeps_the_order_of_a_key_across_transports(self):
        async def run():
            op, key, large = violet.Op, str(uuid.uuid4()), os.urandom(70_000)
            async with violet.AsyncClient(SERVERS, WAITS, client_key_file=KEY_FILE) as client:
                cas = op.cas(key, large, await client.set(key, "first"))
                results = await client.batch([cas, cas, op.get(key), op.increment(key), op.remove(key), cas])
            stored, changed, value, error, removed, missing = results
            self.assertEqual([result.outcome for result in (stored, changed, missing)], list(violet.Cas))
            self.assertEqual([bool(stored), bool(changed), bool(missing)], [True, False, False])
            self.assertEqual([value == large, error.status, removed], [True, violet.CONFLICT, True])

        asyncio.run(run())
