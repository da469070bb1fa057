"""Tests of the restaurant bot. Run `python -m unittest` in this directory."""

import unittest
from datetime import timedelta
from unittest.mock import patch

import restaurant

from botmesh.testing import TestBot


@patch.object(restaurant, "STAFF", "webchat:staff")
class RestaurantTest(unittest.TestCase):
    def test_a_table_is_booked_corrected_and_listed_despite_a_crash(self) -> None:
        day = restaurant.today() + timedelta(days=3)
        title = restaurant.label(day)
        with TestBot(restaurant.bot, timeout=60) as test:
            ann, staff = test.user("ann"), test.user("staff")
            ann.says("hello").hears_any()
            days = ann.taps("Book").hears_any()
            ann.taps(title).hears("What time?")
            ann.says("7pm").hears("How many guests?")
            ann.says("40").hears("We have tables for one to eight. How many guests?")
            ann.says("4 people").hears("What is your name?")
            test.restart()
            ann.taps(title, days).hears("This button is no longer active.")
            ann.says("Ann").hears("And your phone number?")
            ann.says("+43 1").hears(f"{title}, 19:00: Ann, 4 guests, +43 1. Is that right?")
            ann.taps("Time").hears("What time?")
            ann.taps("20:00").hears(f"{title}, 20:00: Ann, 4 guests, +43 1. Is that right?")
            booked = ann.says("yes").hears_any()
            self.assertEqual(ann.downloads(booked), restaurant.PLAN.read_bytes())

            staff.says(f"/list@restaurant_bot {day}")
            staff.hears(f"{title}, 20:00: Ann, 4 guests, +43 1")
            self.assertIn("I book tables", ann.says(f"/list {day}").hears_any()["text"])

    def test_a_person_takes_over_and_hands_back(self) -> None:
        with TestBot(restaurant.bot, timeout=60) as test:
            ann, staff = test.user("ann"), test.user("staff")
            ann.says("Person").hears("A member of our team will reply here.")
            ann.says("Do you have a terrace?")
            staff.hears("webchat:ann: Do you have a terrace?")
            staff.says("/answer webchat:ann Yes, we do.")
            ann.hears("Yes, we do.")
            staff.says("/done webchat:ann").says("/list").hears("No bookings.")
            ann.says("table").hears("Which day?").says("stop").hears("Maybe later.")
