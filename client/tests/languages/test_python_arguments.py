"""TTLs and tokens in violet.py."""

import asyncio
import unittest
import warnings
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial

from python_fakes import succeed
from test_violet import PATIENT, Server, violet

Op = violet.Op


class Arguments(unittest.TestCase):
    def test_every_ttl_is_a_number_or_a_timedelta(self) -> None:
        stores = [partial(op, "k", "v") for op in (Op.set, Op.add, Op.replace, partial(Op.cas, token=1))]
        for op in stores + [partial(op, "k") for op in (Op.touch, Op.increment, Op.decrement)]:
            for ttl in (timedelta(days=1, milliseconds=500), Decimal("86400.5")):
                self.assertEqual(op(ttl=ttl)._value, op(ttl=86_400.5)._value)
            for ttl in (timedelta(0), timedelta(seconds=-1), timedelta.max):
                self.assertRaisesRegex(ValueError, "must be positive", op, ttl=ttl)
            for ttl in ("60", datetime.max):
                self.assertRaisesRegex(TypeError, "ttl is a number of seconds, a timedelta or None", op, ttl=ttl)

    def test_a_port_as_the_second_argument_is_explained(self) -> None:
        for kind in (violet.Client, violet.AsyncClient):
            self.assertRaisesRegex(TypeError, "waits is 4410.*HOST:PORT", kind, "localhost", 4410)

    def test_only_an_explicit_token_of_none_warns_and_names_the_caller(self) -> None:
        async def remove(*token: int | None) -> None:
            with Server(succeed) as server, violet.Client([server.address], PATIENT) as blocking:
                self.assertTrue(blocking.remove_item("k", *token))
                async with violet.AsyncClient([server.address], PATIENT) as client:
                    self.assertTrue(await client.remove_item("k", *token))
                    self.assertEqual(await client.batch([Op.remove_item("k", *token)]), [True])

        for token, count in [((), 0), ((7,), 0), ((None,), 3)]:
            with warnings.catch_warnings(record=True) as caught:
                warnings.simplefilter("always")
                asyncio.run(remove(*token))
            self.assertEqual([one.filename for one in caught if one.category is FutureWarning], [__file__] * count)
