"""Tests the bot against a real node in a temporary directory."""

import unittest

from botmesh.testing import TestBot

from bot import bot


class BotTest(unittest.TestCase):
    def test_an_order_survives_a_crash(self) -> None:
        with TestBot(bot) as test:
            ann = test.user("ann")
            ann.says("order").hears("What would you like?")
            ann.taps("Tea").hears("How many?")
            test.restart()  # kills the node and starts it again
            ann.says("2").hears("2 x Tea, coming up.")
